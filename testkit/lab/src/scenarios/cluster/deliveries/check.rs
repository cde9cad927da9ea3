//! Checks of the events written by senders and receivers.

use super::entities::{Noted, Took};
use crate::scenarios::prelude::*;

/// The check waits only for reminders due within this time.
const SOON: Duration = Duration::from_secs(15);

/// The events of all senders and receivers.
#[derive(Default)]
pub(super) struct AllEvents {
    /// Per operation: the sender, the receiver, and whether the outcome is reported back.
    sent: BTreeMap<u64, (usize, u32, bool)>,
    reported: BTreeSet<u64>,
    received: BTreeMap<u64, u32>,
    set: BTreeMap<u64, (usize, Timestamp)>,
    rung: BTreeMap<u64, Timestamp>,
    /// Per sender and receiver: the operations in the order sent.
    order: BTreeMap<(usize, u32), Vec<u64>>,
    arrived: BTreeMap<u32, Vec<u64>>,
}

impl AllEvents {
    pub(super) fn add_sender(&mut self, sender: usize, events: Vec<Noted>) -> Result<(), String> {
        for event in events {
            match event {
                Noted::Sent { op, to, tells } => {
                    self.sent.insert(op, (sender, to, tells));
                    self.order.entry((sender, to)).or_default().push(op);
                }
                Noted::Told { op } if !self.reported.insert(op) => {
                    return Err(format!(
                        "L: sender {sender} received the outcome of delivery {op} twice"
                    ));
                }
                Noted::Told { .. } => {}
                Noted::Set { op, due } => {
                    self.set.insert(op, (sender, due));
                }
                Noted::Rung { op, at } => {
                    if self.rung.insert(op, at).is_some() {
                        return Err(format!("L: reminder {op} of sender {sender} fired twice"));
                    }
                }
            }
        }
        Ok(())
    }

    pub(super) fn add_receiver(
        &mut self,
        receiver: usize,
        events: Vec<Took>,
    ) -> Result<(), String> {
        for Took { op } in events {
            if self.received.insert(op, receiver as u32).is_some() {
                return Err(format!("L: delivery {op} took effect twice"));
            }
            self.arrived.entry(receiver as u32).or_default().push(op);
        }
        Ok(())
    }

    pub(super) fn check(&self, acked: &BTreeMap<u64, usize>) -> Result<(), String> {
        for (op, sender) in acked {
            if !self.sent.contains_key(op) && !self.set.contains_key(op) {
                return Err(format!("A: operation {op} of sender {sender} is lost"));
            }
        }
        for (op, receiver) in &self.received {
            if self.sent.get(op).is_none_or(|(_, to, _)| to != receiver) {
                return Err(format!("A: no sender sent delivery {op} to receiver {receiver}"));
            }
        }
        for (op, at) in &self.rung {
            match self.set.get(op) {
                None => return Err(format!("A: reminder {op} fired but was never set")),
                Some((_, due)) if at < due => {
                    return Err(format!(
                        "A: reminder {op} fired at {}, but was due at {}",
                        at.0, due.0
                    ));
                }
                Some(_) => {}
            }
        }
        for ((sender, to), sent) in &self.order {
            let of = |op: &&u64| self.sent.get(op).is_some_and(|(from, _, _)| from == sender);
            let arrived: Vec<u64> =
                self.arrived.get(to).into_iter().flatten().filter(of).copied().collect();
            if !sent.starts_with(&arrived) {
                return Err(format!(
                    "A: receiver {to} received {arrived:?} from sender {sender}, which sent \
                     {sent:?}"
                ));
            }
        }
        Ok(())
    }

    pub(super) fn open(&self, now: Timestamp) -> Option<String> {
        let untaken = self.sent.keys().find(|op| !self.received.contains_key(op));
        if let Some(op) = untaken {
            return Some(format!("V: delivery {op} never arrived"));
        }
        let mut wants = self.sent.iter().filter(|(_, (_, _, tells))| *tells);
        if let Some((op, _)) = wants.find(|(op, _)| !self.reported.contains(op)) {
            return Some(format!("V: the outcome of delivery {op} was never reported"));
        }
        // The clock may have been ahead when a reminder was set, so ignore those due much later.
        let soon = now.plus(SOON);
        let mut due = self.set.iter().filter(|(_, (_, due))| *due < soon);
        let (op, _) = due.find(|(op, _)| !self.rung.contains_key(op))?;
        Some(format!("V: reminder {op} never fired"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn all(sender: Vec<Noted>, receiver: &[u64]) -> Result<AllEvents, String> {
        let mut all = AllEvents::default();
        all.add_sender(0, sender)?;
        all.add_receiver(1, receiver.iter().map(|op| Took { op: *op }).collect())?;
        all.check(&BTreeMap::from([(1, 0)]))?;
        Ok(all)
    }

    fn sent(op: u64) -> Noted {
        Noted::Sent { op, to: 1, tells: true }
    }

    #[test]
    fn detects_each_violation() {
        let set = Noted::Set { op: 9, due: Timestamp(50) };
        let rung = |at| Noted::Rung { op: 9, at: Timestamp(at) };
        for (sender, receiver, begins) in [
            (vec![], &[][..], "A: operation 1 of sender 0 is lost"),
            (vec![sent(1)], &[1, 1], "L: delivery 1 took effect twice"),
            (vec![sent(1)], &[1, 2], "A: no sender sent delivery 2"),
            (vec![sent(1), sent(2)], &[2, 1], "A: receiver 1 received"),
            (vec![sent(1), set.clone(), rung(49)], &[], "A: reminder 9 fired at"),
            (vec![sent(1), set.clone(), rung(50), rung(51)], &[], "L: reminder 9"),
            (vec![sent(1), Noted::Told { op: 1 }, Noted::Told { op: 1 }], &[1], "L: sender 0"),
        ] {
            let error = all(sender, receiver).map(drop).expect_err(begins);
            assert!(error.starts_with(begins), "{error}");
        }
        let open = |sender, receiver: &[u64]| {
            all(sender, receiver).expect("fits").open(Timestamp(40)).unwrap_or_default()
        };
        assert!(open(vec![sent(1)], &[]).contains("delivery 1 never arrived"));
        assert!(open(vec![sent(1)], &[1]).contains("outcome of delivery 1"));
        let done = vec![sent(1), Noted::Told { op: 1 }, set];
        assert!(open(done.clone(), &[1]).contains("reminder 9 never fired"));
        assert_eq!(open([done, vec![rung(50)]].concat(), &[1]), "");
    }
}
