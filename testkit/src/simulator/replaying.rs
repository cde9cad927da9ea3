//! The scope in which a thread replays workflows at every event.

use duractor::testing::always_replay;

/// A guard that restores the thread's previous setting when it is dropped.
pub struct Replaying(bool);

impl Replaying {
    pub fn set(is_on: bool) -> Self {
        Self(always_replay(is_on))
    }
}

impl Drop for Replaying {
    fn drop(&mut self) {
        always_replay(self.0);
    }
}
