package mutants

const (
	stripeWriter    = "internal/fs/stripe/writer.go"
	stripeStore     = "internal/fs/stripe/store.go"
	stripeCollector = "internal/fs/reclaim/collector.go"
	stripeReader    = "internal/fs/stripe/reader.go"
)

// stripedFiles are bugs in the protocol between a file's home shard and the shards of its chunks.
var stripedFiles = []mutant{
	// SP1: a remote extent has its bytes.
	one("attach bytes before they are durable", striping, stripeStore,
		"_, err := w.side().ApplyDurably(ctx, c.id.Shard,", "_, _, err := w.side().Apply(ctx, c.id.Shard,"),
	one("attach a copy before it is durable", striping, "internal/fs/stripe/copy.go",
		"_, err := w.side().ApplyDurably(ctx, shard, fill", "_, _, err := w.side().Apply(ctx, shard, fill"),
	one("punch a range before its detachment is durable", striping, stripeCollector,
		"result, err := c.side().ApplyDurably(ctx, home,", "_, result, err := c.side().Apply(ctx, home,"),
	one("punch ranges that were detached after the barrier", striping, stripeCollector,
		"c.findDue(ctx, s, format, at, at)", "c.findDue(ctx, s, format, hlc.Latest, at)"),
	one("attach a range after its expiry", striping, "internal/fs/contents/attach.go",
		"if c.now > int64(a.Expires) {", "if c.now < 0 {"),
	one("attach a copy after its expiry", striping, "internal/fs/contents/chunk_copy.go",
		" && c.now <= int64(p.Chunk.Expires())", ""),

	// SP2: the home shard knows of all bytes.
	one("write to a chunk before its opening is durable", striping, stripeStore,
		"result, err := w.side().ApplyDurably(context.Background(), home,",
		"_, result, err := w.side().Apply(context.Background(), home,"),
	one("write to a chunk after its expiry", striping, "internal/fs/contents/chunk.go",
		"if f.c.now > int64(r.Chunk.Expires()) ||", "if f.c.now < 0 ||"),
	one("forget a range before its deletion is durable", striping, stripeCollector,
		"calls = append(calls, call)", "_ = call"),
	one("an overwrite of a whole extent leaks its range", striping, "internal/fs/contents/change.go",
		"f.c.detach(old.first(length), f.c.endTime())", ""),
	one("an audit deletes no bytes that a rewind has orphaned", striping, "internal/fs/reclaim/audit.go",
		"if err != nil || len(suspects) == 0 {", "if err != nil || len(suspects) >= 0 {"),

	// OX1: the order of a mount's operations.
	one("each attachment of a flight has its own expiry", striping,
		"internal/fs/outbox/send.go", "Expires: expires}", "Expires: max(expires, e.stored.Chunk.Expires())}"),
	one("a write with its own data follows an attachment in a flight", striping, "internal/fs/outbox/send.go",
		"\tfor i, e := range flight {\n\t\tvar result", `
		if n := o.sent + len(flight); n < len(o.list) && o.list[n].phase == ready && o.list[n].batch == nil &&
			!o.list[n].isAttachment() {
			next := o.list[n]
			next.phase = sending
			var result shards.Result
			var err error
			tasks.Unlocked(&o.mu, func() {
				var call *router.Call
				w := &next.write
				if call, err = o.lane.Submit(ctx, o.shardOf(w.Ino), w.encode(false), w.Data, router.SubmitOptions{}); err == nil {
					result, err = call.Wait(ctx)
				}
			})
			if next.phase != done {
				o.finishLocked(next, result, err)
			}
		}
		for i, e := range flight {
			var result`),
	one("an operation overtakes the queued writes", striping,
		"internal/fs/outbox/direct.go", "err = o.passLocked(ctx, upTo)",
		"if o.lastLocked(upTo, isBatch) != nil {\nerr = o.passLocked(ctx, upTo)\n}"),

	// Reads.
	one("a missing range of a chunk is read as a hole", striping, "internal/fs/contents/read.go",
		"missing = piece.Hole\n\t\t\tlist.add(piece, p[n:][:piece.Len])",
		"clear(p[n:][:piece.Len])\nlist.adjacent = false\nif !piece.Hole {\nlist.add(piece, p[n:][:piece.Len])\n}"),
	one("a cached layout outlasts a change of its file", striping, stripeReader,
		"c.layout.Ctime == attr.Ctime && c.layout.From", "c.layout.From"),
	one("history is read only from the newest state of a chunk", striping, stripeReader,
		"kind != errs.Stale || at == hlc.Latest {", "kind != errs.Stale || at > 0 {"),

	one("files are striped before the format is active", upgrades, "internal/fs/stripe/plan.go",
		"w.router.Format() < dataformat.Striping ||", "w.router.Format() < dataformat.First ||"),
}
