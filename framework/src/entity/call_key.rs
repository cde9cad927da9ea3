//! The idempotency keys of an entity's calls.
//!
//! A key derives from the command that makes the call. If a restore loses the call and the command
//! is handled again, the outside system therefore sees the same key.

use std::collections::BTreeMap;

use aws_lc_rs::digest::{SHA256, digest};

use super::{
    context::Context,
    system_state::{Origin, SystemRequest, SystemState},
};

/// Gives keys to the calls of a command that is executed, unless nothing identifies the command.
pub(crate) fn of_executed(context: &Context, state: &SystemState, requests: &mut [SystemRequest]) {
    derive(context, requests, || match context.origin.as_deref() {
        // Unlike its key, the number of a repeated call is new.
        Some(Origin::Activity { number, .. }) => {
            Some(format!("result {:032x}", u128::from_be_bytes(state.calls().get(number)?.key)))
        }
        // After a restore, a repeating reminder uses the ids of lost occurrences for later ones.
        Some(Origin::Reminder { id, .. }) => {
            Some(format!("reminder {id} at {}", state.reminders()?.get(*id)?.1.due.0))
        }
        _ => context.idempotency_key(),
    });
}

/// Does the same for a command that is stashed, and so makes new calls each time it is handled.
pub(crate) fn of_stashed(context: &Context, requests: &mut [SystemRequest]) {
    let cause =
        || Some(format!("{} stashed at {}", context.idempotency_key()?, context.revision.0));
    derive(context, requests, cause);
}

fn derive(context: &Context, requests: &mut [SystemRequest], cause: impl Fn() -> Option<String>) {
    let mut counts = BTreeMap::<&str, u64>::new();
    for request in requests {
        let SystemRequest::Call { key: key @ None, input } = request else { continue };
        let Some(cause) = cause() else { return };
        let count = counts.entry(&input.command).or_default();
        *count += 1;
        let texts = [context.entity.kind(), context.entity.key(), &input.command, &cause];
        let lengths = texts.map(|text| (text.len() as u64).to_be_bytes()).concat();
        let parts = [&count.to_be_bytes()[..], &lengths, texts.concat().as_bytes()].concat();
        *key = digest(&SHA256, &parts).as_ref().first_chunk().copied();
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use duractor_journal::{EntityId, RequestId, Seq, Timestamp};

    use super::*;
    use crate::entity::{
        settings::EntitySettings,
        system_state::{Call, Reserved, activities::CallKey},
    };

    fn call(command: &str) -> Call {
        Call { command: command.into(), version: 1, payload: "p".into() }
    }

    fn request(key: &str, id: &str, revision: u64) -> Context {
        let entity = EntityId::new("order", key).unwrap();
        let request_id = RequestId::new(id).ok();
        Context { request_id, ..Context::new(entity, Seq(revision), Timestamp(revision)) }
    }

    fn keys(names: &[&str], assign: impl FnOnce(&mut [SystemRequest])) -> Vec<CallKey> {
        let calls = names.iter().map(|name| SystemRequest::Call { key: None, input: call(name) });
        let mut requests = Vec::from_iter(calls);
        assign(&mut requests);
        let key = |it| if let SystemRequest::Call { key, .. } = it { key } else { None };
        requests.into_iter().filter_map(key).collect()
    }

    #[test]
    fn only_the_same_call_of_the_same_command_has_the_same_key() {
        let state = SystemState::default();
        let executed = |context, names| keys(names, |it| of_executed(&context, &state, it));
        let first = executed(request("1", "a", 0), &["mail", "charge", "charge"]);
        assert_eq!(executed(request("1", "a", 9), &["charge"]), [first[1]]);
        // A later release must repeat the calls of this one with the same keys.
        assert_eq!(u128::from_be_bytes(first[1]), 0x1217_4cd6_c3ae_13e3_d4c1_d14b_fdee_0067);
        assert!(executed(request("1", "", 0), &["charge"]).is_empty());

        let stashed =
            |revision| keys(&["charge"], |it| of_stashed(&request("1", "a", revision), it));
        let occurrence = |due| {
            let (mut state, due) = (SystemState::default(), Timestamp(due));
            let set =
                Reserved::Remind { name: "n".into(), id: 7, due, every_ms: 5, call: call("r") };
            state.apply(set, due, &EntitySettings::default());
            let origin = Some(Box::new(Origin::Reminder { id: 7, given_up: None }));
            let context = Context { origin, ..request("1", "", 0) };
            keys(&["charge"], |it| of_executed(&context, &state, it))
        };
        let others =
            [request("2", "a", 0), request("1", "b", 0)].map(|it| executed(it, &["charge"]));
        let all = [first, others.concat(), stashed(0), stashed(1), occurrence(5), occurrence(10)];
        assert_eq!(BTreeSet::from_iter(all.concat()).len(), 9);
    }
}
