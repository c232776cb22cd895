package mutants

const (
	streamTests  = "./internal/streams TestScripts|TestModel"
	orderTests   = "./internal/service/order ."
	senderTests  = "./internal/streams/client ."
	ballotTests  = "./internal/streams/object TestBallot"
	valueTests   = "./replicated/internal/value Test"
	releaseTests = "./replicated TestCluster/opaque"
	confineTests = "./internal/streams/object TestConfined"
)

// programs holds the mutants of streams and of the replicated objects on them.
var programs = []mutant{
	// The state machine (ST1 to ST6).
	one("a stream accepts a gap in a sender's batches", streamTests, "internal/streams/apply.go",
		"o.Counter != s.counter+1:", "o.Counter <= s.counter:"),
	one("a repeated batch gets the position of the last", streamTests, "internal/streams/apply.go",
		"-int(s.counter-o.Counter)]", "]"),
	one("two members share one snapshot upload", streamTests, "internal/streams/apply.go",
		"o.Member != h.uploader || ", ""),
	one("Trim deletes the snapshot at the start", streamTests, "internal/streams/apply.go",
		"c.id.key(table, uint64(h.start.Time)))", "c.id.key(table, uint64(h.start.Time)+1))"),
	one("a member becomes ready with the state of an old epoch", streamTests, "internal/streams/apply.go",
		"(i < 0 || o.Epoch != c.head.epoch)", "i < 0"),
	one("a volatile stream accepts batches that no member executes", streamTests, "internal/streams/apply.go",
		"c.head.volatile && !c.head.ready:", "false:"),
	one("the last ready member may retire", streamTests, "internal/streams/apply.go",
		"len(members.Ready()) == 1:", "false:"),
	one("Trim always examines the same senders", streamTests, "internal/streams/apply.go",
		"from, examined := c.head.nextSender, 0", "from, examined := uint64(0), 0"),

	// The order of a replicated server (OR1 to OR7).
	one("a checkpoint forgets the open connections", orderTests, "internal/service/order/header.go",
		"h.open[d.Uvarint()] = true", "d.Uvarint()"),
	one("a copy from a checkpoint ignores the reports of its check", orderTests, "internal/service/order/core.go",
		"digest: true, waiting: slices.Clone(h.Ready)}", "digest: true}"),
	one("a digest that ends after the vote is not judged", orderTests, "internal/service/order/check.go",
		"		c.own.own = &sum\n		return c.judge()\n", "		c.own.own = &sum\n"),
	one("a copy that has diverged may store a checkpoint", orderTests, "internal/service/order/check.go",
		"		return Diverged\n", "		j.passed = j.version\n		return Diverged\n"),
	one("a state without a majority gets no checkpoint", orderTests, "internal/service/order/check.go",
		"kept.From.Node}, true", "kept.From.Node}, false"),

	// Senders (SC1, SC3).
	one("a sender changes its ID after a lost session", senderTests, "internal/streams/client/sender.go",
		"	s.sent, s.failure = 0, nil\n", "	s.sent, s.failure, s.id, s.counter = 0, nil, s.id+2, 0\n"),
	one("a batch that may be in the stream is reported as refused", senderTests, "internal/streams/client/sender.go",
		"if !first.doubtful {", "if true {"),
	one("a lost batch is durable once the stream is trimmed", senderTests, "internal/streams/client/sender.go",
		"if c != b.session {", "if false {"),

	// Replicas (OB1 to OB7).
	one("a panic leaves its trace in the state", objects, "internal/streams/object/replica.go",
		"r.undo(s, e, before)", "newMachine(m.typ, m.shard, m.state, e.Prev), before, error(nil)"),
	one("a new replica of a volatile shard starts empty", objects, "internal/streams/object/load.go",
		"	case founder:", "	case true:"),
	{"a replica leaves before its successors are ready", objects, []edit{
		{"internal/streams/object/replica.go", "Member: s.Self(), Ready: true}\n", "Member: s.Self()}\n"},
		{"internal/streams/object/object.go", " && r.sees(v.Shards[i])", ""},
	}},
	one("a query does not wait for its replica", objects, "internal/streams/object/serve.go",
		"err = r.await(ctx, s, head.Time)", "_ = head"),
	one("a query at a time does not wait until that is final", objects, "internal/streams/object/shard.go",
		"c.Head(ctx, s.id, t)", "c.Head(ctx, s.id, 0)"),
	one("a query of the past continues from a later state", objects, "internal/streams/object/history.go",
		"m != nil && !l.includes(streams.Position{Version: m.version, Time: m.time})", "false"),
	one("Durable waits only for delivery", objects, "internal/streams/client/sender.go",
		"return c.Sync(s.ctx, s.cfg.Stream, b.position)", "return nil"),
	one("triggers miss the first batch", objects, "internal/streams/object/replica.go",
		"r.triggered = joined.Time //", "r.triggered = joined.Time + 1e8 //"),
	one("an object is opened before its creation is durable", objects, "internal/streams/object/spec.go",
		"streamOf(name, s.Shards-1), created)", "streamOf(name, s.Shards-1), 0)"),

	// Checks, releases, hung hosts and imports (OB9 to OB13).
	one("a new replica compares replies that it has not given", ballotTests, "internal/streams/object/ballot.go",
		" && a.since == b.since", ""),
	one("a copy outvotes a live state", ballotTests, "internal/streams/object/ballot.go",
		"return i.source != fromLive", "return i.source == fromReplies"),
	one("a faulty replica hands out its snapshot", "./replicated TestCluster/spread",
		"internal/streams/object/capture.go", "err == nil && s != nil && !forced", "false"),
	one("a check counts the reports of the one before", ballotTests, "internal/streams/object/ballot.go",
		".checked != b.at", ".checked == 0"),
	one("a newer minority outvotes an older majority", ballotTests, "internal/streams/object/ballot.go",
		"if opaque {", "if true {"),
	one("a member without a digest loses a check", ballotTests, "internal/streams/object/ballot.go",
		"return infoOf(view.Members, id).digest == 0", "return false"),
	one("no check compares a large live state", "./replicated TestCluster/large", "internal/streams/object/check.go",
		"live || b.needsLive(self)", "live && b.repeated"),
	one("a hung host takes the last state of a volatile shard with it", objects, "internal/streams/object/watch.go",
		", Ready: o.spec.Volatile}", "}"),
	one("an old release drops the fields of a new one", valueTests, "replicated/internal/value/decode.go",
		"case d.mode == reply:", "case true:"),
	one("an argument keeps the zone of the host", valueTests, "replicated/internal/value/time.go",
		"zoneOf(t, e.mode != message)", "zoneOf(t, true)"),
	one("a snapshot of a later version is loaded", releaseTests, "replicated/codec.go",
		"case version > f.version:", "case false:"),
	one("a late import replaces the roster of another", streamTests, "internal/streams/apply.go",
		"case len(c.op.Old) > 0 &&", "case false &&"),

	// Clients and watchers (OB14, OB15, CA1, CN6).
	one("a client reads the streams of a service", confineTests, "internal/streams/object/confine.go",
		"roster.Spec); err != nil {", "roster.Spec); err != nil && false {"),
	one("a client appends to a service that has taken an object's name", confineTests,
		"internal/streams/object/confine.go",
		"op.CreatedBy == 0 || op.CreatedBy > v.state.Created", "false"),
	one("a client sends an update that stops the hosts", confineTests, "internal/streams/object/confine.go",
		"err == nil && op.Code == streams.Append", "false"),
	one("a client sends an argument that stops the hosts", "./replicated TestClientCannotStopHosts",
		"internal/streams/object/machine.go", "decode != nil {", "false {"),
	one("a client poses as another sender", confineTests, "internal/streams/object/confine.go",
		"c.senderID(op.Sender)", "op.Sender"),
	one("a client calls any session", confineTests, "internal/streams/object/confine.go",
		"else if !isMember(v) {", "else if v == nil {"),
	one("a client's next node knows nothing of its causes", "./internal/client/caller .",
		"internal/client/caller/causes.go",
		"len(f.unread) > 0;", "false;"),
	one("a mount's key calls objects", "./replicated TestClientTokens", "internal/node/clients/mounts.go",
		"r.Grant.IsProgram() != (h.Action == clientlink.Call)", "false"),
	one("a revoked program goes on until its node hears of it", clientTests, "internal/node/clients/programs.go",
		" != nil || r.Revoked", " != nil"),
	one("a program stays with a node that has no quorum", clientTests, "internal/node/clients/programs.go",
		"s.unserved >= maxUnserved", "false"),
	one("a watcher skips an entry that it has not answered for", "./replicated TestWatch",
		"internal/streams/object/notify.go",
		"			if err != nil {\n				return b, err", "			if err != nil {\n				return b, nil"),
	one("a watcher is not told that a shard has started empty", "./replicated TestWatch",
		"internal/streams/object/notify.go",
		"e.IsView() && e.Epoch != epoch", "e.IsView() && e.Epoch < epoch"),
	one("a watcher misses the rest of a batch", objects, "internal/streams/object/notify.go",
		"Delivery{}, w.pending[1:]", "Delivery{}, nil"),
	one("a program founds a cluster while another is unreachable", "./replicated TestPeers$",
		"internal/node/membership/list.go",
		"len(s.failures) == 0 && maps.Equal", "maps.Equal"),
	one("a wiped program gives up the last replica", "./replicated TestLastReplicaIsKept",
		"internal/node/membership/list.go",
		"else if len(losses) == 0 {", "else if true {"),
}
