//! The identity and the age of the current boot.

use std::time::Duration;

use meridian_control_node::sys::platform;

/// Time since boot. It keeps running across process restarts, and while the machine sleeps.
pub fn since_boot() -> Duration {
    let time = rustix::time::clock_gettime(platform::BOOT_CLOCK);
    let seconds = u64::try_from(time.tv_sec).unwrap_or_default();
    Duration::new(seconds, u32::try_from(time.tv_nsec).unwrap_or_default())
}

/// The ID of the current boot. Where the system has none, each process gets a random one.
pub fn boot_id() -> [u8; 16] {
    let text = platform::read_boot_id().unwrap_or_default();
    let digits: String = text.chars().filter(char::is_ascii_hexdigit).collect();
    let id = u128::from_str_radix(&digits, 16).ok().filter(|_| digits.len() == 32);
    id.unwrap_or_else(rand::random).to_be_bytes()
}
