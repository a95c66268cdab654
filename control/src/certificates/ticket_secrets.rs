//! Rotation of the session ticket secrets, which edges then receive.

use meridian_control_tls::error::TlsError;
use meridian_control_tls::site_tls::TicketSecrets;
use meridian_control_tls::tickets::{ROTATION_PERIOD, TicketKeys};

use crate::certificates::records::Seconds;

/// How much the clocks of two leaders may differ.
const MAX_CLOCK_SKEW: Seconds = 60 * 60;

/// When the next rotation is due: immediately if the last one is in the future, since its leader's
/// clock was ahead.
pub(crate) fn next_rotation(stored: Option<&TicketSecrets>, now: Seconds) -> Seconds {
    let plausible = stored.filter(|stored| stored.since <= now + MAX_CLOCK_SKEW);
    plausible.map_or(0, |stored| stored.since + ROTATION_PERIOD.as_secs())
}

/// The secrets after a rotation at `now`, or the initial ones.
///
/// # Errors
/// If the system's random number generator fails.
pub(crate) fn rotate(
    stored: Option<TicketSecrets>,
    now: Seconds,
) -> Result<TicketSecrets, TlsError> {
    let TicketKeys { next, current, previous } = match stored {
        Some(TicketSecrets { next, present: current, last: previous, .. }) => {
            TicketKeys { next, current, previous }.rotated()?
        }
        None => TicketKeys::random()?,
    };
    Ok(TicketSecrets { next, present: current, last: previous, since: now })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn turns_after_a_leader_whose_clock_was_ahead() {
        let (now, turn) = (1_800_000_000, ROTATION_PERIOD.as_secs());
        let due_after = |since| {
            let known = TicketSecrets { next: [3; 32], present: [2; 32], last: [1; 32], since };
            next_rotation(Some(&known), now)
        };
        assert_eq!(next_rotation(None, now), 0);
        assert_eq!([due_after(now), due_after(now + 60)], [now + turn, now + 60 + turn]);
        assert_eq!(due_after(now + turn), 0);
    }
}
