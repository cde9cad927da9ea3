//! Calls to the leader, as recorded during a run.

use crate::scenarios::prelude::*;

/// The recorded state of all calls.
#[derive(Default)]
pub(crate) struct Calls {
    pub(crate) inner: Mutex<BTreeMap<u64, Call>>,
}

#[derive(Default)]
pub(crate) struct Call {
    pub(crate) begun: bool,
    pub(crate) ended: bool,
    /// Whether the caller received an error that reported no effect.
    pub(crate) rejected: bool,
}

impl Calls {
    pub(crate) fn new_call(&self) -> u64 {
        let mut all = self.inner.lock();
        let call = all.len() as u64;
        all.insert(call, Call::default());
        call
    }

    pub(crate) fn begin(&self, number: u64) -> Result<(), String> {
        let mut all = self.inner.lock();
        let call = all.entry(number).or_default();
        if std::mem::replace(&mut call.begun, true) {
            return Err(format!("L: call {number} to the leader was executed twice"));
        }
        if call.rejected {
            return Err(format!("L: call {number} to the leader was rejected, but executed later"));
        }
        Ok(())
    }

    pub(crate) fn end(&self, number: u64) {
        self.inner.lock().entry(number).or_default().ended = true;
    }

    /// Records that the caller received a reply (`None`) or an error with this commit status.
    pub(crate) fn reply(&self, number: u64, effect: Option<CommitStatus>) -> Result<(), String> {
        let mut all = self.inner.lock();
        let call = all.entry(number).or_default();
        call.rejected = effect == Some(CommitStatus::None);
        match effect {
            None if !call.ended => {
                Err(format!("L: call {number} got a reply but was not executed"))
            }
            Some(CommitStatus::None) if call.begun => {
                Err(format!("L: call {number} to the leader was rejected, but had already started"))
            }
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn detects_each_violation() {
        let calls = Calls::default();
        let (done, rejected, lost) = (calls.new_call(), calls.new_call(), calls.new_call());
        assert!(calls.reply(done, None).expect_err("not executed").contains("was not executed"));
        assert_eq!(calls.begin(done), Ok(()));
        calls.end(done);
        assert_eq!(calls.reply(done, None), Ok(()));
        assert!(calls.begin(done).expect_err("again").contains("executed twice"));
        assert_eq!(calls.reply(rejected, Some(CommitStatus::None)), Ok(()));
        assert!(
            calls.begin(rejected).expect_err("late").contains("was rejected, but executed later")
        );
        assert_eq!(calls.begin(lost), Ok(()));
        assert_eq!(calls.reply(lost, Some(CommitStatus::Unknown)), Ok(()));
        let error = calls.reply(lost, Some(CommitStatus::None)).expect_err("no");
        assert!(error.contains("had already started"));
    }
}
