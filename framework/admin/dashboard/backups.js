// Backups: what can be restored, and taking a full backup.

const backupsPage = {
  title: "Backups",
  icon: "M4 5h16v4H4zM6 9v10h12V9M10 13h4",
  everyMs: 1000,
  load: () => get("/backup"),
  render({ location, active, now_ms: now, fulls, ranges, running, problems }) {
    if (location == null) {
      return card("Backups", null, empty("Backups are off, or this site is not the primary. Set backup.url on every node to turn them on."));
    }
    const age = ranges.length ? now - ranges.at(-1).to_ms : null;
    const tile = (value, label, tone = "") =>
      h("div.card.tile", null, h("span", null, label), h(`b.${tone}`, null, value));
    const create = action("Back up now", "Take a full backup", "Writes continue while it is taken.", async (reason) => {
      await post("/backup", { reason });
      return "The full backup has started.";
    });
    const progress = running && pill("warn", `copying: ${running.shards_done} of ${running.shards} shards, ${bytes(running.bytes)}`);
    return [
      problems.map((problem) => notice("bad", problem)),
      !active && !problems.length && notice("warn", "This cluster is not writing to the location."),
      h("div.tiles", null,
        tile(age == null ? "none" : duration(Math.max(age, 1)), "Age of the newest restore point", age == null || age > 60_000 ? "bad" : ""),
        tile(ranges.length ? time(ranges[0].from_ms) : "none", "Oldest restore point"),
        tile(fulls.length, "Full backups")),
      card("Restorable periods", h("span.muted", null, location),
        table(["From", "To", "Lineage"], ranges.toReversed().map((it) => [time(it.from_ms), time(it.to_ms), it.lineage]),
          "Nothing can be restored until the first full backup is complete.")),
      card("Full backups", [progress, create],
        table(["Name", "Time", "Events", "Size"],
          fulls.toReversed().map((it) => [it.name, time(it.time_ms), count(it.events), bytes(it.bytes)]), "None yet.")),
    ];
  },
};
