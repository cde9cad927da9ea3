// Each node's encryption keys, and the files that need them.

const ENCRYPTION_TONES = { off: "", rewriting: "warn", encrypted: "good" };

const encryptionPage = {
  title: "Encryption",
  icon: "M5 11h14v10H5zM8 11V7a4 4 0 0 1 8 0v4",
  render: () => view(read("/cluster/encryption", {}, 3000), (all) => {
    const key = (id) => (id == null ? "unencrypted" : h("code", null, id));
    const nodes = all.nodes.map((it) => [
      h("b", null, it.node), pill(ENCRYPTION_TONES[it.state] ?? "", it.state),
      it.keys.length ? key(it.keys[0]) : "–", it.keys.slice(1).map((id) => [key(id), " "]), bytes(it.pending_bytes),
    ]);
    const files = all.nodes.flatMap((node) =>
      node.files.map((it) => [h("b", null, node.node), key(it.key), count(it.files), bytes(it.bytes)]));
    const reload = action({
      label: "Reload keys", title: "Reload the encryption keys of all nodes",
      explanation: "A node whose first key has changed rewrites its files in the background.",
      async run(reason) {
        const { nodes: done, unreachable } = await post("/cluster/encryption/reload", { reason });
        const message = `Reloaded the keys of ${plural(done.length, "node")}.`;
        if (unreachable.length) throw new Error(message + unreachable.map((it) => ` Node ${it.node}: ${it.message}.`).join(""));
        return message;
      },
    });
    return [
      all.nodes.map((node) => [
        node.problems.map((problem) => notice("bad", `Node ${node.node}: ${problem}`)),
        node.set_aside.map((path) => notice("warn", `Node ${node.node}: ${path} was set aside, and is never rewritten.`)),
      ]),
      card("Encryption at rest", all.nodes.some((it) => it.keys.length) && reload,
        table(["Node", "State", "Current key", "Other keys", "To rewrite"], nodes, "No node responded.")),
      card("Files by key", muted("Backups may need keys that no node does"),
        table(["Node", "Key", "Files", "Size"], files, ifComplete(all, "No files."))),
    ];
  }),
};
