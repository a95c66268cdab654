//! The memory budgets of edges in `meridian status`.

use meridian_control_wire::edge_status::{MemoryPressure, MemoryStatus};

use crate::commands::start::status::nodes::NodeStatus;
use crate::numbers::format_size;
use crate::table::Table;

/// A table of the edges under memory pressure, or of all edges.
pub(super) fn format_memory(nodes: &[NodeStatus], all: bool) -> String {
    let mut table =
        Table::default().text_col("edge").num_col("memory").num_col("limit").text_col("from");
    for (part, _) in MemoryStatus::default().parts() {
        table = table.num_col(part);
    }
    let budgets = nodes.iter().filter_map(|node| Some((&node.name, node.memory.as_ref()?)));
    let mut rows = 0;
    for (name, memory) in
        budgets.filter(|(_, budget)| all || budget.pressure != MemoryPressure::Normal)
    {
        rows += 1;
        let used = format_size(memory.used_bytes);
        let limit = format_size(memory.limit_bytes);
        let parts = memory.parts().map(|(_, bytes)| format_size(bytes));
        table.add_row(
            [name.clone(), used, limit, memory.limit_source.clone()].into_iter().chain(parts),
        );
    }
    if rows == 0 { String::new() } else { format!("\n{table}") }
}
