//! `meridian password`: hashes a password for a rule with `basic_auth`.

use std::io::{self, IsTerminal, Read};

use ::console::Term;
use meridian_edge_access::basic_auth::hash;
use meridian_support::error::CommandError;
use meridian_support::output::{print_notice, write_content};

use crate::cli::access::PasswordArgs;

/// The max password length that edges accept.
const MAX_PASSWORD_LEN: u64 = 512;

/// Prints the hash of a password.
pub(crate) fn hash_password(args: &PasswordArgs) -> Result<(), CommandError> {
    let invalid = |rule: &str| Err(CommandError::Usage(rule.to_owned()));
    if args.user.as_ref().is_some_and(|user| user.is_empty() || user.contains([':', '\n', '\r'])) {
        return invalid("a user name must not be empty or contain ':'");
    }
    let password = read_password().map_err(|source| CommandError::System {
        action: "read the password from standard input",
        source,
    })?;
    if password.is_empty() {
        return invalid("the password is empty: it is read from standard input");
    }
    if password.len() as u64 > MAX_PASSWORD_LEN {
        return invalid("the password is longer than 512 bytes");
    }
    let hash = hash::hash_password(password.as_bytes())
        .map_err(|error| CommandError::Failed(format!("cannot hash the password: {error}")))?;
    match &args.user {
        Some(user) => write_content(&format!("{user}:{hash}")),
        None => write_content(&hash),
    }
}

/// Reads the first line of standard input, without echo on a terminal.
fn read_password() -> io::Result<String> {
    if io::stdin().is_terminal() {
        print_notice("Password:");
        return Term::stderr().read_secure_line();
    }
    let mut text = String::new();
    io::stdin().lock().take(MAX_PASSWORD_LEN + 3).read_to_string(&mut text)?;
    let line = text.trim_start_matches('\u{feff}').split(['\r', '\n']).next();
    Ok(line.unwrap_or_default().to_owned())
}
