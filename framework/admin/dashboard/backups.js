// Backups: what can be restored, and taking a full backup.

const backupsPage = {
  title: "Backups",
  icon: "M4 5h16v4H4zM6 9v10h12V9M10 13h4",
  render: () => view(read("/backup", {}, 1000), ({ location, active, now_ms: now, fulls, ranges, running, problems }) => {
    if (location == null) {
      return card("Backups", null, empty("Backups are off, or this site is not the primary. Set backup.url on every node to turn them on."));
    }
    const age = ranges.length ? now - ranges.at(-1).to_ms : null;
    const create = action({
      label: "Back up now", title: `Take a full backup to ${location}`, explanation: "Writes continue while it is taken.",
      async run(reason) {
        await post("/backup", { reason });
        return "The full backup has started.";
      },
    });
    const progress = running && pill("warn", `copying: ${running.shards_done} of ${running.shards} shards, ${bytes(running.bytes)}`);
    return [
      problems.map((problem) => notice("bad", problem)),
      !active && !problems.length && notice("warn", "This cluster is not writing to the location."),
      h("div.tiles", null,
        tile(age == null ? "none" : duration(Math.max(age, 1)), "Age of the newest restore point", age == null || age > 60_000 ? "bad" : ""),
        tile(ranges.length ? time(ranges[0].from_ms) : "none", "Oldest restore point"),
        tile(fulls.length, "Full backups")),
      pagedCard("Restorable periods", muted(location), numberedPages("periods", ranges.length),
        table(["From", "To", "Lineage"],
          rowsOfPage("periods", ranges.toReversed()).map((it) => [time(it.from_ms), time(it.to_ms), it.lineage]),
          ifComplete({}, "Nothing can be restored until the first full backup is complete.", "periods"))),
      pagedCard("Full backups", [progress, create], numberedPages("fulls", fulls.length),
        table(["Name", "Time", "Events", "Size"],
          rowsOfPage("fulls", fulls.toReversed()).map((it) => [it.name, time(it.time_ms), count(it.events), bytes(it.bytes)]),
          ifComplete({}, "None yet.", "fulls"))),
    ];
  }),
};
