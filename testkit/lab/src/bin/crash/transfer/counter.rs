//! A counter in a file outside the cluster, guarded by a distributed lock.
//!
//! The lock holder presents its fencing token, reads the counter, and writes it incremented by one.
//! The file models any external system: it only remembers the highest token presented and rejects
//! lower ones. A holder that was paused and lost the lock in the meantime therefore cannot change
//! anything.

use std::{
    fs::{File, OpenOptions},
    io::{self, Read, Write},
};

use duractor::coordination::CoordinationError;
use rustix::fs::{FlockOperation, flock};

use crate::prelude::*;

/// The lock's name.
const LOCK: &str = "counter";
/// Delay between the holder's read and its write.
const WRITE_DELAY: Duration = Duration::from_millis(2);

/// The outcome of an attempt to increment the counter.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) enum Counted {
    Done,
    /// Another holder intervened, so the counter was not incremented.
    FencedOff,
    /// The lock could not be acquired or the file could not be accessed, so the counter was not
    /// incremented.
    NotHeld(String),
}

/// Increments the counter under the lock.
pub(super) async fn count(
    session: &Session,
    path: &Path,
    timeout: Duration,
) -> Result<Counted, CoordinationError> {
    let guard = match session.lock(LOCK)?.try_acquire(timeout).await {
        Ok(guard) => guard,
        Err(error) => return Ok(Counted::NotHeld(error.to_string())),
    };
    let token = guard.token();
    let failed = |error: io::Error| Counted::NotHeld(error.to_string());
    let value = match present_token(path, token) {
        Ok(Some(value)) => value,
        Ok(None) => return Ok(Counted::FencedOff),
        Err(error) => return Ok(failed(error)),
    };
    tokio::time::sleep(WRITE_DELAY).await;
    let counted = match write_value(path, token, value + 1) {
        Ok(true) => Counted::Done,
        Ok(false) => Counted::FencedOff,
        Err(error) => failed(error),
    };
    // Releasing can fail if the lock was lost or its owner is down. The lock then expires with the
    // lease.
    let _ = guard.release().await;
    Ok(counted)
}

/// Presents a token to the file. Returns the counter, or `None` if a higher token was presented
/// before.
fn present_token(path: &Path, token: u64) -> io::Result<Option<u64>> {
    with_file(path, |state, file| {
        if token < state.highest {
            return Ok(None);
        }
        file.write_all(format!("shown {token}\n").as_bytes())?;
        Ok(Some(state.value))
    })
}

/// Writes the counter. Returns `false` if a higher token was presented before.
fn write_value(path: &Path, token: u64, value: u64) -> io::Result<bool> {
    with_file(path, |state, file| {
        if token < state.highest {
            return Ok(false);
        }
        file.write_all(format!("{token} wrote {value}\n").as_bytes())?;
        Ok(true)
    })
}

/// The state recorded in the file.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct State {
    highest: u64,
    value: u64,
}

/// Runs `act` with exclusive access to the file. Each action uses a single write, so a killed
/// process leaves no partial line.
fn with_file<T>(path: &Path, act: impl FnOnce(State, &mut File) -> io::Result<T>) -> io::Result<T> {
    let mut file = OpenOptions::new().create(true).read(true).append(true).open(path)?;
    // The lock is held until the file is closed.
    flock(&file, FlockOperation::LockExclusive)?;
    let mut text = String::new();
    file.read_to_string(&mut text)?;
    let state = read(&text).map_err(io::Error::other)?;
    act(state, &mut file)
}

/// Parses the file and checks that tokens never decrease and that the counter increases by one each
/// time.
fn read(text: &str) -> Result<State, String> {
    let mut state = State::default();
    for line in text.lines() {
        let words: Vec<&str> = line.split(' ').collect();
        let number = |word: &str| word.parse::<u64>().map_err(|error| format!("{line}: {error}"));
        let token = match words[..] {
            ["shown", token] => number(token)?,
            [token, "wrote", value] => {
                let value = number(value)?;
                if value != state.value + 1 {
                    return Err(format!("the counter went from {} to {value}", state.value));
                }
                state.value = value;
                number(token)?
            }
            _ => return Err(format!("unrecognized line {line:?}")),
        };
        if token < state.highest {
            return Err(format!("token {token} was accepted after {}", state.highest));
        }
        state.highest = token;
    }
    Ok(state)
}

/// Checks the counter against the number of acknowledged increments and those with an unknown
/// outcome.
pub(super) fn check(path: &Path, acked: u64, unknown: u64) -> Result<(), String> {
    let text = match std::fs::read_to_string(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => String::new(),
        other => other.map_err(|error| error.to_string())?,
    };
    let counted = read(&text)?.value;
    if !(acked..=acked + unknown).contains(&counted) {
        return Err(format!(
            "the counter is {counted}, but {acked} increments were acknowledged and {unknown} \
             have an unknown outcome"
        ));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn superseded_holder_is_fenced_off() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("counter");
        assert_eq!(present_token(&path, 7).expect("a file"), Some(0));
        assert_eq!(present_token(&path, 9).expect("a file"), Some(0));
        assert!(!write_value(&path, 7, 1).expect("a file"), "token 9 was already presented");
        assert!(write_value(&path, 9, 1).expect("a file"));
        assert_eq!(present_token(&path, 8).expect("a file"), None);
        assert_eq!(present_token(&path, 11).expect("a file"), Some(1));
        check(&path, 1, 0).expect("exact");
        check(&path, 0, 1).expect("an unknown outcome may have taken effect");
        assert!(check(&path, 2, 0).is_err(), "a lost increment");
        assert!(check(&path, 0, 0).is_err(), "an extra increment");
    }

    #[test]
    fn concurrent_holders_are_detected() {
        assert!(read("shown 7\nshown 9\n9 wrote 1\n7 wrote 2\n").is_err(), "not fenced");
        assert!(read("shown 7\n7 wrote 1\nshown 9\n9 wrote 1\n").is_err(), "a lost update");
        assert!(read("shown 7\n7 wrote").is_err(), "torn");
    }
}
