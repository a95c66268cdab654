//! The memory budgets of edges in `meridian status`.

use meridian_control_wire::edge_status::{MemoryPressure, MemoryStatus};

use crate::status::nodes::NodeStatus;
use crate::table::Table;

/// A table of the edges under memory pressure, or of all edges.
pub(super) fn format_memory(nodes: &[NodeStatus], all: bool) -> String {
    let mut table = Table::default().words("edge").numbers("memory").numbers("limit").words("from");
    for (part, _) in MemoryStatus::default().parts() {
        table = table.numbers(part);
    }
    let budgets = nodes.iter().filter_map(|node| Some((&node.name, node.memory.as_ref()?)));
    let mut rows = 0;
    for (name, memory) in budgets.filter(|(_, one)| all || one.pressure != MemoryPressure::Normal) {
        rows += 1;
        let (used, limit) = (format_size(memory.used_bytes), format_size(memory.limit_bytes));
        let parts = memory.parts().map(|(_, bytes)| format_size(bytes));
        table
            .row([name.clone(), used, limit, memory.limit_source.clone()].into_iter().chain(parts));
    }
    if rows == 0 { String::new() } else { format!("\n{table}") }
}

/// A rounded number of bytes.
pub(crate) fn format_size(bytes: u64) -> String {
    let bytes = bytes as f64;
    let units = [("GiB", 1_073_741_824.0), ("MiB", 1_048_576.0), ("KiB", 1_024.0)];
    let unit = units.iter().find(|(_, unit)| bytes >= *unit);
    unit.map_or(format!("{bytes} B"), |(name, unit)| format!("{:.1} {name}", bytes / unit))
}

#[cfg(test)]
mod tests {
    use super::format_size;

    #[test]
    fn rounds_sizes() {
        let rows = [(0, "0 B"), (1_023, "1023 B"), (1_536, "1.5 KiB"), (3 << 30, "3.0 GiB")];
        for (bytes, want) in rows {
            assert_eq!(format_size(bytes), want);
        }
    }
}
