//! Applies commands about registered edges and operators' intents for regions.
//!
//! # Invariants
//! - The number of edges is limited. An intent needs a region that had an edge at that time, or
//!   whose location the proposer knows.
//! - A command about an edge has no effect if the edge has registered again since.

use meridian_control_wire::{EdgeState, Intent};

use crate::command::{CommandRejection, EdgeChange, Outcome, StateLimits};
use crate::edge_observer::{EdgeEvent, EdgeRow};
use crate::machine::tables::{TxnError, WriteTables};

/// Applies `change`. There are no events if nothing changed.
pub(crate) fn apply(
    disk: &mut WriteTables<'_>,
    bounds: StateLimits,
    now_ms: u64,
    change: EdgeChange,
) -> Result<(Outcome, Vec<EdgeEvent>), TxnError> {
    match change {
        EdgeChange::Enrol { registration, secret } => {
            let existing = disk.get_edge(registration.name.as_str())?;
            if existing.is_none() && disk.edge_count()? >= u64::from(bounds.edges) {
                return Ok((Outcome::Refused(CommandRejection::EdgesFull), Vec::new()));
            }
            let state = existing.as_ref().map_or(EdgeState::Healthy, |existing| existing.state);
            let row = EdgeRow {
                registration: (*registration).clone(),
                secret,
                state,
                heard_at_ms: now_ms,
            };
            disk.put_edge(&row)?;
            let existing = existing.is_some();
            let event = EdgeEvent::Enrolled { registration, secret };
            Ok((Outcome::Enrolled { known: existing }, vec![event]))
        }
        EdgeChange::Remove(name) => match disk.get_edge(name.as_str())? {
            None => Ok((Outcome::Removed(None), Vec::new())),
            Some(row) => {
                disk.remove_edge(name.as_str())?;
                let removed = Some(Box::new(row.registration));
                Ok((Outcome::Removed(removed), vec![EdgeEvent::Removed(name)]))
            }
        },
        EdgeChange::Intend { region, intent, ahead } => {
            let before = disk.intent(&region)?;
            if before == Intent::Active && !ahead && !disk.has_edge_in(&region)? {
                return Ok((Outcome::Refused(CommandRejection::UnknownRegion), Vec::new()));
            }
            if before == intent {
                return Ok((Outcome::Intended, Vec::new()));
            }
            disk.put_intent(&region, intent)?;
            Ok((Outcome::Intended, vec![EdgeEvent::IntentChanged { region, intent }]))
        }
        EdgeChange::Keep { states, expired } => {
            let mut events = Vec::new();
            for record in states {
                let Some(mut row) = disk.get_edge(record.name.as_str())? else { continue };
                (row.state, row.heard_at_ms) = (record.state, record.heard_at_ms);
                disk.put_edge(&row)?;
                events.push(EdgeEvent::StateChanged { name: record.name, state: record.state });
            }
            let mut evicted = Vec::new();
            for (name, secret) in expired {
                if disk.get_edge(name.as_str())?.is_some_and(|row| row.secret == secret) {
                    disk.remove_edge(name.as_str())?;
                    events.push(EdgeEvent::Removed(name.clone()));
                    evicted.push(name);
                }
            }
            Ok((Outcome::Kept(evicted), events))
        }
    }
}
