// The changes to an entity's quarantine and pending work, which several pages offer.

/** An entity's summary lists at most this many calls, deliveries and reminders each. */
const MAX_LISTED = 1000;

const releaseButton = (entity) => action({
  label: "Release", title: ["Release ", entityName(entity)],
  explanation: "The entity tries to recover again. If the cause remains, it is quarantined again.",
  run: (reason) => postToEntity(entity, "release", { reason }),
});

const retryDeliveryButton = ({ from, to, number, command, needs_force: risk }) => action({
  label: "Retry", title: [`Retry delivery ${number} of `, entityName(from)],
  explanation: [`The command ${command} is delivered to `, entityName(to), " again. ", risk],
  run: (reason) => postToEntity(from, "deliveries/retry", { reason, number, force: risk != null }),
});

const callButtons = ({ from, number, activity }) => h("div.buttons", null, [
  ["Retry", "The next attempt is made now."],
  ["Fail", "If the outside system can be repaired, do that and retry instead. The entity receives a failure, "
    + "although the outside system may have executed the call."],
].map(([label, explanation]) => action({
  label, title: [`${label} the call to ${activity} from `, entityName(from)], explanation: `This is call ${number}. ${explanation}`,
  run: (reason) => postToEntity(from, `calls/${label.toLowerCase()}`, { reason, number }),
})));
