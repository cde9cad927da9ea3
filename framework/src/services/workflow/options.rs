//! The options with which a flow begins its calls and children.

use super::{flow::Flow, policy::ClosePolicy, steps::StepOptions};
use crate::entity::call_options::CallOptions;

/// Each of these methods returns a flow whose steps have an option. Use that flow for one step, or
/// keep it for many. A replay does not compare options, so a later release may change them for the
/// steps that have not begun.
impl Flow {
    /// Sets what happens to the calls and children that have not ended when the run ends.
    /// By default, they are cancelled. Use [`ClosePolicy::Abandon`] for work that must outlive the
    /// run or a [`timeout`](Self::timeout).
    #[must_use]
    pub fn with_close_policy(&self, policy: ClosePolicy) -> Self {
        Self {
            options: StepOptions { policy: Some(policy), ..self.options.clone() },
            ..self.clone()
        }
    }

    /// Sets the timeouts and retries of calls. Those that `options` does not set stay as they are.
    #[must_use]
    pub fn with_options(&self, options: CallOptions) -> Self {
        let options = options.or(self.options.call.unwrap_or_default());
        Self {
            options: StepOptions { call: Some(options), ..self.options.clone() },
            ..self.clone()
        }
    }

    /// Derives a call's [idempotency key](crate::activity::Attempt::idempotency_key) from this text,
    /// the activity's name, and the run's kind, tenant and key.
    ///
    /// The call then has the same key however much of the run a restore loses, and after the run was
    /// deleted and started again. The outside system takes two calls with the same text for one, so
    /// use the id of the thing that must happen once, such as an order.
    #[must_use]
    pub fn with_key(&self, key: &str) -> Self {
        Self {
            options: StepOptions { key: Some(key.into()), ..self.options.clone() },
            ..self.clone()
        }
    }
}
