//! The state of links, as in the responses to `GET /v1/links` and `POST /v1/links`.

use std::collections::BTreeMap;

use meridian_config::units::{Address, ByteSize, HumanDuration, NodeName, Region};
use serde::{Deserialize, Serialize};

/// All links, or the links that a change affected.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Links {
    /// Sorted by the connecting node, then by its target.
    pub links: Vec<LinkView>,
}

/// A link.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct LinkView {
    /// The connecting node.
    pub from: NodeName,
    /// Its region, if it has one.
    pub from_region: Option<Region>,
    /// The target node.
    pub to: NodeName,
    /// Its region.
    pub to_region: Option<Region>,
    /// The address that the connecting node uses.
    pub listen: String,
    /// The address of the target.
    pub dial: Address,
    /// Its connections.
    pub connections: Connections,
    /// The direction from the connecting node.
    pub there: DirectionView,
    /// The direction to the connecting node.
    pub back: DirectionView,
}

/// The response to `GET /v1/cuts`: a summary of the cut links that stays small however many links
/// there are.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cuts {
    /// Regions whose links to other regions are all cut.
    pub regions: Vec<Region>,
    /// The number of links with a cut direction.
    pub links: usize,
}

impl Links {
    /// Summarizes the cut links and isolated regions.
    pub fn cuts(&self) -> Cuts {
        let is_cut = |link: &&LinkView| link.there.cut || link.back.cut;
        let mut intact: BTreeMap<&Region, usize> = BTreeMap::new();
        for link in self.links.iter().filter(|link| link.from_region != link.to_region) {
            for region in [&link.from_region, &link.to_region].into_iter().flatten() {
                *intact.entry(region).or_default() += usize::from(!is_cut(&link));
            }
        }
        let isolated = intact.into_iter().filter(|(_, links)| *links == 0);
        let regions = isolated.map(|(region, _)| region.clone()).collect();
        Cuts { regions, links: self.links.iter().filter(is_cut).count() }
    }
}

/// Connections of a link.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Connections {
    /// Open now.
    pub open: u64,
    /// Accepted in total.
    pub accepted: u64,
    /// Reset by the link: on request, after a cut was healed, or because the target refused the
    /// connection.
    pub reset: u64,
}

/// One direction of a link.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct DirectionView {
    /// All bytes are dropped.
    pub cut: bool,
    /// Delay of each byte.
    pub delay: HumanDuration,
    /// Max random additional delay.
    pub jitter: HumanDuration,
    /// Percentage of packets that are dropped and retransmitted.
    #[serde(default)]
    pub loss_percent: u8,
    /// Rate limit in bytes per second.
    pub rate: Option<ByteSize>,
    /// Max size of a write.
    pub slice: Option<ByteSize>,
    /// Bytes delivered.
    pub bytes: u64,
    /// Bytes dropped by a cut.
    pub lost_bytes: u64,
    /// Bytes waiting to be delivered.
    pub held_bytes: u64,
}

impl DirectionView {
    /// Whether bytes pass unchanged.
    pub fn is_unshaped(&self) -> bool {
        !self.cut
            && self.delay.get().is_zero()
            && self.jitter.get().is_zero()
            && self.loss_percent == 0
            && self.rate.is_none()
            && self.slice.is_none()
    }
}

#[cfg(test)]
mod tests {
    use super::Links;

    /// Links between nodes of these regions; `!` marks a cut.
    fn links(all: &[&str]) -> Links {
        let way = |cut: bool| {
            format!(
                r#"{{"cut":{cut},"delay":"0s","jitter":"0s","rate":null,"slice":null,"bytes":0,
                    "lost_bytes":0,"held_bytes":0}}"#
            )
        };
        let region = |name: &str| if name == "-" { "null".to_owned() } else { format!("{name:?}") };
        let link = |text: &&str| {
            let (from, to) = text.trim_end_matches('!').split_once(' ').unwrap();
            format!(
                r#"{{"from":"a","from_region":{},"to":"b","to_region":{},"listen":"","dial":"a:1",
                    "connections":{{"open":0,"accepted":0,"reset":0}},"there":{},"back":{}}}"#,
                region(from),
                region(to),
                way(text.ends_with('!')),
                way(false)
            )
        };
        let all = all.iter().map(link).collect::<Vec<_>>().join(",");
        serde_json::from_str(&format!(r#"{{"links":[{all}]}}"#)).unwrap()
    }

    #[test]
    fn a_region_is_cut_off_without_a_whole_link() {
        let rows: [(&[&str], &[&str], usize); 4] = [
            (&["fra iad", "nrt iad", "- iad"], &[], 0),
            (&["fra iad", "nrt iad!", "iad nrt!", "nrt nrt", "- iad"], &["nrt"], 2),
            (&["fra iad", "nrt iad!", "iad nrt", "- iad"], &[], 1),
            (&["fra iad!", "- fra!", "- iad"], &["fra"], 2),
        ];
        for (all, regions, count) in rows {
            let cuts = links(all).cuts();
            let names: Vec<_> = cuts.regions.iter().map(|region| region.as_str()).collect();
            assert_eq!((names.as_slice(), cuts.links), (regions, count), "{all:?}");
        }
    }
}
