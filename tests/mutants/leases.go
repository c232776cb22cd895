package mutants

const storeTests = "./internal/fs/fsstore Test"

// nonMembers holds the bugs in the fences and snapshots of mounts that span groups.
var nonMembers = []mutant{
	one("a lock is taken without a fence", storeTests, "internal/fs/fsstore/submit.go",
		"return s.Cluster.Fence(ctx, holder, incarnation)", "return nil"),
	one("a snapshot ignores groups whose clocks are ahead", storeTests, "internal/fs/fsstore/submit.go",
		"_ = s.AwaitLatest(ctx, sub)", "_ = sub"),
	one("a snapshot ignores groups whose clocks are behind", storeTests,
		"internal/fs/fsstore/submit.go", "s.settleSnapshot(ctx, call)", "_ = call"),
}

const (
	intentTest    = "./internal/fs/vfs TestChangesHaveIntents"
	sharedDirTest = "./fusefs TestSharedDirectoryIsCurrent"
	leasedReadsGo = "internal/fs/state/leases.go"
	holderTest    = "./internal/fs/lease "
	prefetchTest  = "./internal/fs/prefetch "
	holderGo      = "internal/fs/lease/holder.go"
	leasesGo      = "internal/fs/lease/leases.go"
	intentsGo     = "internal/fs/lease/intents.go"
)

// directoryLeases holds a bug for each rule of leases and intents.
var directoryLeases = []mutant{
	// The namespace (T15).
	one("an operation ignores leases", tenants, "namespace/apply.go", "conflicts = c.leased()", ""),
	one("a lease is granted in spite of an intent", tenants, "namespace/lease_ops.go", "granted &^= l.contest", "l.contest"),
	one("an intent recalls no lease on contents", tenants, "namespace/lease_ops.go",
		"parts := t.lease & claim.Parts;", "parts := t.lease & claim.Parts &^ Contents;"),
	one("a directory is renamed under a lease on its path", walkers, "namespace/links.go",
		"dir.lostSubdir || n.IsDir()", "false"),
	one("an answered recall revokes a later lease", "./namespace TestEndOfRecall", "namespace/lease_ops.go",
		"b.Overdue && h.RecalledAt(b.At)", "b.Overdue"),
	one("the revocation of leases ends intents", "./namespace TestIntentOutlastsRevocation", "namespace/lease_ops.go",
		"l.takeAll(b.Node, 0)", "l.takeAll(b.Node, AllParts)"),
	one("slow answers to recalls of leases do not add up", "./namespace TestSlowAnswersAddUp", "namespace/lease_table.go",
		"max(h.forgivenAt, l.now)", "l.now"),
	one("a silent holder gets leases again", holderTest+"TestSilentHolder", "namespace/lease_table.go",
		"l.now + hlc.Timestamp(LeaseBan)", "l.now"),
	one("a walk backs off from a burst that it has ended", holderTest+"TestWalkAfterBurstIsCheap",
		"internal/fs/lease/delegation.go", "h.surveyDenied(c.Dir)", ""),

	// Small files (LE12).
	one("a fetched file outlasts a change", tenants, "internal/fs/lease/demand.go",
		"current != version {", "current != version && false {"),
	one("a fetched file outlasts the term", prefetchTest+"TestSmallFileOfSilentHolder", "internal/fs/lease/demand.go",
		"!ok || h.Remaining(c) == 0", "!ok"),
	one("random reads fetch without a bound", prefetchTest+"TestRandomReadsFetchLittle", "internal/fs/prefetch/small_files.go",
		"return m.waste > maxWaste", "return false"),
	one("a fetched file escapes the guard", "./shards/gateway TestGuardedFetch", "shards/gateway/fetch.go",
		"if !s.mayRead(ctx, &q) {", "if false {"),

	// The holder (LE1 to LE4).
	one("a lease outlives its term", tenants, leasesGo, "TermFrom(began)", "TermFrom(began + namespace.LeaseTerm)"),
	one("a lease is revoked within its term", tenants, intentsGo,
		"op.Waited[i].Overdue = age >= namespace.RevokeAfter\n\t\t\twaited = max(waited, age)",
		"op.Waited[i].Overdue, waited = age >= namespace.LeaseTerm/2, max(waited, age)"),
	one("a lease is returned while the kernel uses it", tenants, leasesGo, "recalled(claims)", "_ = recalled"),
	one("a revoked lease is renewed", holderTest+"TestSilentHolder", leasesGo, " && holding.Since <= granted", ""),
	one("leases are renewed during a recall", holderTest+"TestNoRenewalDuringRecall", leasesGo,
		"len(holding.Recalls) == 0 {", "true {"),
	one("a lease is used before it is durable", holderTest+"TestLeaseIsDurable", leasesGo,
		"h.router.SyncOwner(ctx, ids.Namespace, version); err != nil", "ctx.Err(); version == 0"),
	one("a lease hides its holder's operation in flight", holderTest+"TestOwnOperationInFlight", holderGo,
		"!h.router.IsSettled(sub)", "false"),
	one("a lease covers rows from before its grant", holderTest+"TestContentsNeedReadAfterGrant", leasesGo,
		"mark: h.router.Mark(), ", ""),
	one("an intent in use is returned for a lease", holderTest+"TestRecall", intentsGo, "count > 0 {", "count < 0 {"),
	one("a lease overtakes a write in flight", holderTest+"TestIntentCoversWriteInFlight", intentsGo,
		"h.router.Foreground(), op, recall.Optional", "h.router.Leases(), op, recall.Optional"),

	// Shared directories.
	one("a directory gets a new owner under a lease on its permissions", walkers, "namespace/lease.go",
		"n.access() != n.before || n.changedXattr", "n.changedXattr"),
	one("a directory gets a new ACL under a lease on its permissions", walkers, "namespace/lease.go",
		"n.access() != n.before || n.changedXattr", "n.access() != n.before"),
	one("a file gets capabilities under a lease on its permissions", walkers, "namespace/lease.go",
		" || n.gotCapabilities\n", "\n"),
	one("a directory loses its ACL under a lease on its permissions", walkers, "namespace/xattr.go",
		"n.changedXattr = true\n\t\tc.delete", "c.delete"),
	one("a file's capabilities are read under a lease that does not cover their removal", walkers, leasedReadsGo,
		"r != nil && !isDir && namespace.Privileged(", "false && namespace.Privileged("),
	one("a subdirectory is resolved without a lease", walkers, leasedReadsGo,
		"!sr.holds(parent, namespace.Paths) || ", ""),
	one("permissions are read without a lease", walkers, leasedReadsGo,
		"if sr.holds(dir, namespace.Permissions) {", "if dir != 0 {"),
	one("stat shows the times of a directory from a permission check", sharedDirTest, leasedReadsGo,
		"!hidden() || ", ""),
	one("the lease on paths covers the names of files", walkers, leasedReadsGo,
		"err == nil && t == namespace.Directory", "err == nil && t != 0"),
	one("a change brings a row that the client may no longer read", confined,
		"shards/gateway/tracker.go", "t.guard.Readable(change, c.Rows)", "c.Rows"),
	one("a confined client gets the inodes of all directories", confined,
		"internal/fs/guard/changes.go", "!v.contains(ids.Ino(keyNumber(row.Key)))", "v == nil"),
	one("a confined client gets the rows of files", confined, "internal/fs/guard/changes.go",
		"c.Sub != ids.Namespace || !namespace.IsInodeKey(row.Key) || !v.contains(",
		"c.Sub == ids.Namespace && namespace.IsInodeKey(row.Key) && !v.contains("),
	one("a confined client hears where a directory has been moved", confined, "internal/fs/guard/changes.go",
		"len(slices.DeleteFunc(dirs, v.contains)) == 0", "slices.ContainsFunc(dirs, v.contains)"),
	one("a confined client hears of every operation in full", confined, "shards/gateway/tracker.go",
		"t.guard.Redact(change),", "c.Op,"),
	one("a change brings a row that nobody tracks", tenants, "shards/gateway/tracker.go",
		"index.Family(row.Key) == nil && t.tracks(group.Hash(c.Sub, row.Key)) && ", "index.Family(row.Key) == nil && "),

	one("a replica that has left its group reports a later version as lost", objects, "shards/gateway/session.go",
		"named.View() > engine.LastView()", "named != 0 && false"),
	one("every version of the last operation's view exists", groups, "shards/gateway/serve.go",
		" && q.Version <= last", ""),
	one("every version before the last operation exists", groups, "shards/gateway/serve.go",
		"q.Version.View() == last.View() && ", ""),
	one("a replica that has left its group reports a subgroup as durable", "./tests/sim/groups TestSyncOnExcludedNode",
		"shards/gateway/session.go",
		" || q.Limit > 0 && engine.ReadLeaseRemaining() == 0", ""),

	// The router's cache.
	one("a leased directory keeps its old entries", tenants, "shards/router/family_cache.go",
		"c.deleteLocked(cacheKey{hash: hash, verb: wire.VerbScan})", ""),
	one("an echoed row stays cached after its lease", groups, "shards/gateway/tracker.go",
		"t.keys[group.Hash(c.Sub, row.Key)] = struct{}{}", "_ = row"),
	one("the recall of a lease waits for a tick", holderTest+"TestRecall", "shards/gateway/tracker.go",
		"t.eager || t.urgent", "t.eager"),

	// The mount.
	one("a write ignores leases", intentTest, "internal/fs/vfs/open.go", "return fs.intendToWrite(ctx, h)", "return nil"),
	one("utimes ignores leases", intentTest, "internal/fs/vfs/intents.go", "ino = times.Ino", "_ = times"),
	one("a killed caller's operation follows the recall of a lease", "./internal/fs/vfs TestRefusedOperation",
		"internal/fs/vfs/intents.go", "s.threads.Killed(r.thread)", "false"),
	one("attributes stay in the kernel after their lease", "./fusefs/internal/kcache TestRecallInvalidatesAttrs",
		"fusefs/internal/kcache/warranties.go", "dirs[warranty.dir] && ", "dirs[warranty.dir+9] && "),

	// The guard (GD8).
	one("a client revokes a lease early", "./internal/fs/guard TestEarlyRevocation", "internal/fs/guard/leases.go",
		"c.ageOfRecall(recall) < namespace.RevokeAfter || ", ""),
	one("a confined client leases any directory", "./internal/fs/guard TestLeaseOperations", "internal/fs/guard/leases.go",
		"return claim.Dir }", "return c.cfg.Root }"),
}
