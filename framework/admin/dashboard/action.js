// Changes: the dialog that asks for a reason, and the report of each outcome.

/** The changes whose dialog was closed while they ran, until they succeed or their failure is dismissed. */
const unattended = new Set();

function toast(message) {
  const text = h("span", null, message);
  document.getElementById("toast").replaceChildren(text);
  setTimeout(() => text.remove(), 6000);
}

/** Says whether a change that has failed may have been made. */
const describeFailure = ({ message, status }) =>
  (status === 0 || (status >= 500 && status !== 503) ? `The change may still take effect, so check before you repeat it. ${message}` : message);

const unattendedNotices = () => [...unattended].map((change) => {
  const onclick = () => {
    unattended.delete(change);
    redraw();
  };
  return change.failure
    ? notice("bad", [h("b", null, change.title, ": "), change.failure, " ", h("button", { onclick }, "Dismiss")])
    : notice("warn", [h("b", null, change.title, ": "), "The request continues, and may take effect later."]);
});

function openDialog({ label, title, explanation, fields, run }) {
  const [submit, progress] = [h("button.primary", null, label), h("div", { role: "status" })];
  const close = h("button.end", { type: "button", onclick: () => dialog.close() }, "Cancel");
  let running = null;
  const onsubmit = async (event) => {
    event.preventDefault();
    const { reason, ...values } = Object.fromEntries(new FormData(event.target));
    const change = running = { title };
    [submit.disabled, close.textContent] = [true, "Close"];
    progress.replaceChildren(notice("warn", "Waiting for the cluster. Closing this dialog does not withdraw the request."));
    try {
      const result = await run(reason.trim(), values);
      toast(result.message ?? result);
      unattended.delete(change);
      running = null;
      dialog.close();
    } catch (error) {
      [running, change.failure, submit.disabled] = [null, describeFailure(error), false];
      progress.replaceChildren(notice("bad", change.failure));
      submit.scrollIntoView({ block: "nearest" });
    }
    dispatchEvent(new Event("refresh"));
  };
  const reason = { name: "reason", required: true, pattern: ".*\\S.*", title: "Say why", maxlength: 1000, autocomplete: "off" };
  const dialog = h("dialog", null, h("form", { onsubmit },
    h("h1", null, title.cloneNode(true)), h("p.muted", null, explanation), fields?.(),
    h("label", null, "Reason, for the audit log", h("input", reason)), progress, h("div.row", null, close, submit)));
  dialog.onclose = () => {
    if (running) unattended.add(running);
    dialog.remove();
    redraw();
  };
  document.body.append(dialog);
  dialog.showModal();
}

/**
 * Returns a button that asks for a reason and then makes a change. It needs `role` or admin, or
 * else the `permission`.
 * `title` names what it acts on, and `fields()` returns further inputs. `run(reason, values)`
 * returns a message, or a response that has one.
 */
function action({ label, title, role = "operator", permission, ...dialog }) {
  const isAllowed = permission ? session.user[permission] : [role, "admin"].includes(session.user.role);
  const heading = h("span", null, title);
  const onclick = () => openDialog({ label, title: heading, ...dialog });
  return h("button", { onclick, disabled: !isAllowed, title: isAllowed ? heading.textContent : `This needs the ${permission ? `${permission} permission` : `${role} role`}` }, label);
}
