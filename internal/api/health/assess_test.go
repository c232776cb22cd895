package health

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"dfs/internal/api/control"
	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
)

var now = time.Unix(1_800_000_000, 0)

// five returns the status of node 1 in a healthy cluster of five, whose groups are 1,2,3 and 3,4,5.
func five() *control.Status {
	st := &control.Status{Node: 1, Phase: control.Serving, Now: now, Replicas: 3}
	for n := range ids.NodeID(5) {
		st.Nodes = append(st.Nodes, control.Node{
			Node: n + 1, Host: fmt.Sprint("h", n+1), InView: true, Connected: true,
		})
	}
	for g, nodes := range [][]ids.NodeID{{1, 2, 3, 4, 5}, {1, 2, 3}, {3, 4, 5}} {
		st.Groups = append(st.Groups, control.Group{
			Group: ids.Group(g), Nodes: nodes, Wanted: nodes, Members: slices.Clone(nodes),
			Namespace: g == 1, Shards: min(g, 1), ViewSince: now.Add(-time.Second),
		})
	}
	return st
}

// leave takes a node out of all views, so many minutes ago.
func leave(st *control.Status, id ids.NodeID, minutes time.Duration, connected bool) {
	n := &st.Nodes[id-1]
	n.InView, n.Connected, n.DownSince = false, connected, now.Add(-minutes*time.Minute)
	n.LostAt = n.DownSince.Add(10 * time.Minute)
	n.Lost = !now.Before(n.LostAt)
	for i, g := range st.Groups {
		st.Groups[i].Members = slices.DeleteFunc(g.Members, func(m ids.NodeID) bool { return m == id })
	}
}

// shrink leaves one group on the nodes 1 and 2, of which some copies are due, and further nodes without a replica.
func shrink(st *control.Status, due int, further ...control.Node) {
	two := []ids.NodeID{1, 2}
	st.Nodes = append(st.Nodes[:2], further...)
	st.Groups = st.Groups[:2]
	g := &st.Groups[1]
	g.Nodes, g.Wanted, g.Members, g.Due = two, two, two, due
}

func report(st *control.Status, id ids.NodeID, kind control.Kind) {
	n := &st.Nodes[id-1]
	n.Faults = append(n.Faults,
		control.Fault{Kind: kind, Node: id, Group: &st.Groups[2].Group, Since: now.Add(-time.Hour)})
}

// breakDisk makes a node lose a disk with the replicas of some groups, so long ago.
func breakDisk(st *control.Status, id ids.NodeID, state string, ago time.Duration, groups ...ids.Group) {
	st.Nodes[id-1].Disks = []control.Disk{
		{Number: 1, Path: "/d", State: state, Groups: groups, Since: now.Add(-ago), RebuildAt: now.Add(30*time.Second - ago)},
	}
	for _, g := range groups {
		st.Groups[g].Members = slices.DeleteFunc(st.Groups[g].Members, func(m ids.NodeID) bool { return m == id })
	}
}

// upgrade gives the first nodes a release with a new format.
func upgrade(st *control.Status, nodes ids.NodeID) *control.Upgrade {
	st.Upgrade = &control.Upgrade{Active: 35, Newest: 36}
	for _, n := range st.Nodes {
		build := dataformat.Build{Release: "0.1.0", Revision: "a", Formats: dataformat.Range{Oldest: 35, Newest: 35}}
		if n.Node <= nodes {
			build = dataformat.Build{Release: "0.2.0", Revision: "b", Formats: dataformat.Range{Oldest: 35, Newest: 36}}
		}
		st.Upgrade.Nodes = append(st.Upgrade.Nodes, control.NodeVersion{Node: n.Node, Running: true, Build: build})
	}
	return st.Upgrade
}

// backUp gives a cluster a backup of some age, which is late after five minutes.
func backUp(st *control.Status, age time.Duration) *control.Backup {
	st.Backup = &control.Backup{
		BackupSettings: control.BackupSettings{Target: "s3://b/p", Interval: time.Minute}, Latest: before(age), Age: age,
	}
	return st.Backup
}

// beginBackup gives a cluster a first full backup that has run for an hour.
func beginBackup(st *control.Status, copied int64) *control.Backup {
	b := backUp(st, time.Hour)
	b.Latest, b.Full = 0, &control.BackupProgress{Began: before(time.Hour), Copied: copied, Total: 100}
	return b
}

func before(d time.Duration) hlc.Timestamp { return hlc.FromTime(now.Add(-d)) }

// restore stalls the groups with files, as a restore does.
func restore(st *control.Status) {
	st.Restoring, st.Groups[1].Unavailable, st.Groups[2].Unavailable = true, true, true
}

func TestAssess(t *testing.T) {
	const fine = "all 5 nodes are up, with 3 copies of the files"
	const restoring = "a restore from a backup has not finished"
	seen := map[control.Kind]bool{}
	for name, c := range map[string]struct {
		change  func(*control.Status)
		want    string // the verdict, its age and the kinds of problems
		summary string
		next    string // part of that of the first problem
	}{
		"healthy": {func(*control.Status) {}, "ok", "all 5 nodes are up, with 3 copies of the files", ""},
		"alone": {func(st *control.Status) {
			one := []ids.NodeID{1}
			st.Replicas, st.Nodes = 1, st.Nodes[:1]
			st.Groups = []control.Group{{}, {Group: 1, Namespace: true, Nodes: one, Wanted: one, Members: one}}
		}, "ok", "the only node is up, with 1 copy of the files", ""},
		"a node joins, and gets a replica and a new group": {func(st *control.Status) {
			st.Nodes = append(st.Nodes, control.Node{Node: 6, Expected: true})
			st.Groups[1].Wanted, st.Groups[2].Wanted = []ids.NodeID{1, 2, 3, 4, 6}, []ids.NodeID{3, 4, 6}
			st.Groups = append(st.Groups, control.Group{Group: 3, Wanted: []ids.NodeID{1, 2, 6}, Unavailable: true})
		}, "ok", "all 5 nodes are up, with 3 copies of the files", ""},
		"down": {func(st *control.Status) { leave(st, 3, 4, false) },
			"degraded 4m0s node-down copies-missing copies-missing", "node 3 (h3) is down",
			"rebuild its replicas in 6m"},
		"lost": {func(st *control.Status) { leave(st, 5, 11, false) },
			"degraded 11m0s node-down copies-missing", "node 5 (h5) is down", "are being rebuilt"},
		"lost and rebuilt": {func(st *control.Status) {
			leave(st, 5, 11, false)
			st.Groups[2].Nodes, st.Groups[2].Wanted, st.Groups[2].Members =
				st.Groups[1].Nodes, st.Groups[1].Nodes, st.Groups[1].Nodes
		}, "degraded 11m0s node-down", "node 5 (h5) is down", "only if it is lost for good: dfs node remove 5"},
		"a node has not reported to the planner": {func(st *control.Status) {
			st.Nodes[0].Faults = []control.Fault{{Kind: PlanOverdue, Node: 4, Since: now.Add(-time.Minute)}}
		}, "degraded 1m0s plan-overdue", "node 4 (h4) has not reported on its disks", "restart it"},
		"too few copies are planned": {func(st *control.Status) { report(st, 4, CopiesTooFew) },
			"degraded 1h0m0s copies-too-few", "no further copies of group 2 are planned, although there are nodes for them",
			"Stop none of its nodes"},
		"a rotation waits": {func(st *control.Status) {
			st.Keys = &control.Keys{Since: now.Add(-time.Minute), Preparing: true, Nodes: []ids.NodeID{4}}
		}, "degraded 1m0s keys-waiting", "the old keys are still in force: their rotation waits for node 4 (h4)", "rotate again"},
		"a rotation waits only for an unmounted client": {func(st *control.Status) {
			st.Keys = &control.Keys{Generation: 2, Clients: []uint32{1}}
		}, "ok", "all 5 nodes are up, with 3 copies of the files", ""},
		"down without a spare": {func(st *control.Status) { st.Replicas = 5; leave(st, 5, 11, false) },
			"degraded 11m0s node-down copies-missing", "node 5 (h5) is down", "No other node can take its replicas"},
		"removed, and not rebuilt yet": {func(st *control.Status) {
			st.Groups[2].Nodes, st.Groups[2].Members, st.Groups[2].Wanted =
				[]ids.NodeID{3, 4}, []ids.NodeID{3, 4}, []ids.NodeID{1, 3, 4}
		}, "degraded 1s copies-missing", "group 2 has 2 of 3 copies", "being copied to node 1 (h1)"},
		"grown to two nodes": {func(st *control.Status) { shrink(st, 2) }, "ok", "all 2 nodes are up, with 2 copies of the files", ""},
		"removed, and no node is left for the copy": {func(st *control.Status) { shrink(st, 3) },
			"degraded 1s copies-missing", "group 1 has 2 of 3 copies", "or accept fewer copies: dfs replicas 2"},
		"replaced, and not started": {func(st *control.Status) { shrink(st, 3, control.Node{Node: 3, Expected: true}) },
			"degraded 1s copies-missing", "group 1 has 2 of 3 copies", "Start node 3, which has been admitted"},
		"replaced, and joining": {func(st *control.Status) {
			shrink(st, 3, control.Node{Node: 3, Expected: true, Connected: true})
		}, "degraded 1s copies-missing", "group 1 has 2 of 3 copies", "will be copied to node 3"},
		"a node has lost its only disk": {func(st *control.Status) {
			shrink(st, 3, control.Node{Node: 3, InView: true, Connected: true})
		}, "degraded 1s copies-missing", "group 1 has 2 of 3 copies", "dfs disk add"},
		"catching up": {func(st *control.Status) { leave(st, 4, 2, true) },
			"degraded 2m0s node-behind copies-missing", "node 4 (h4) runs, but is not in the view", "caught up"},
		"one group is down": {func(st *control.Status) {
			leave(st, 4, 5, false)
			leave(st, 5, 1, false)
			st.Groups[2].Members, st.Groups[2].Unavailable = nil, true
		}, "unavailable 1m0s group-down node-down node-down", "group 2 does not answer, so calls on its files wait",
			"Start node 4 (h4), node 5 (h5)"},
		"a group still names nodes that a forced recovery has removed": {func(st *control.Status) {
			st.Groups[2].Nodes = []ids.NodeID{3, 8, 9}
			st.Groups[2].Unavailable = true
		}, "unavailable group-down", "group 2 does not answer, so calls on its files wait",
			"see dfs status on node 3 (h3)."},
		"no quorum": {func(st *control.Status) {
			for _, id := range []ids.NodeID{3, 4, 5} {
				leave(st, id, 1, false)
			}
			st.Phase, st.PhaseSince, st.Groups[0].Unavailable, st.Groups[2].Unavailable =
				control.Waiting, now.Add(-time.Hour), true, true
		}, "unavailable 1h0m0s no-quorum group-down node-down node-down node-down copies-missing",
			"no quorum: node 1 (h1) reaches 2 of 5 nodes, and needs 3", "Start them"},
		"starting": {func(st *control.Status) {
			*st = control.Status{
				Node: 1, Now: now, Phase: control.Starting, PhaseSince: now, Nodes: []control.Node{{Node: 2}},
			}
		}, "unavailable 0s not-serving", "node 1 is starting", "Ask another node"},
		"full": {func(st *control.Status) { st.Nodes[1].Full = true },
			"degraded disk-full", "the disk of node 2 (h2) is full", "dfs du"},
		"full and reported": {func(st *control.Status) { st.Nodes[3].Full = true; report(st, 4, DiskFull) },
			"degraded 1h0m0s disk-full", "the disk of node 4 (h4) is full", ""},
		"a disk is missing": {func(st *control.Status) { breakDisk(st, 4, "missing", time.Second, 2) },
			"degraded 1s disk-down copies-missing", "the disk /d of node 4 (h4) is not mounted", "rebuild its replicas in 29s"},
		"a disk hangs": {func(st *control.Status) { breakDisk(st, 4, "hung", time.Minute, 2) },
			"degraded 1m0s disk-down copies-missing", "the disk /d of node 4 (h4) does not answer", "if they have the space"},
		"a disk has been replaced": {func(st *control.Status) { breakDisk(st, 4, "failed", time.Hour) },
			"degraded 1h0m0s disk-down", "the disk /d of node 4 (h4) has failed", "dfs disk remove 1"},
		"all disks of a group are missing": {func(st *control.Status) {
			for _, id := range st.Groups[2].Nodes {
				breakDisk(st, id, "missing", time.Minute, 2)
			}
			st.Groups[2].Unavailable = true
		}, "unavailable 1m0s group-down disk-down disk-down disk-down", "group 2 does not answer, so calls on its files wait",
			"Mount or repair /d on node 3 (h3), /d on node 4"},
		"slow": {func(st *control.Status) { st.Nodes[1].Slow = "link" },
			"degraded node-slow", "the link of node 2 (h2) is far slower than those of its peers", "Writes wait"},
		"differs": {func(st *control.Status) {
			st.Groups[1].Mismatches = []control.Mismatch{{Node: 2, At: hlc.FromTime(now)}, {Node: 3, Resolved: true}}
		}, "degraded 0s replica-differs", "the replica of group 1 on node 2 (h2) differs from the others", ""},
		"the faults of another node": {func(st *control.Status) {
			for _, kind := range []control.Kind{
				"from-the-future", ClockWrong, MountHides, MountFailed, MoveFailed, ReplicaDamaged, ReplicaFailed, RebuildStuck, Corrupt,
			} {
				report(st, 4, kind)
			}
		}, "degraded 1h0m0s corrupt rebuild-stuck replica-failed replica-damaged move-failed " +
			"mount-failed mount-hides clock-wrong from-the-future",
			"node 4 (h4) has corrupt data in group 2 that is not repaired", "dfs scrub"},
		"a client has seen a rollback": {func(st *control.Status) {
			st.Nodes[1].Faults = []control.Fault{{Kind: RollbackSeen, Node: 2, Detail: "client 3"}}
		}, "degraded rollback-seen", "client 3 has told node 2 (h2) that the cluster was rolled back", "snapshots"},
		"the faults of a dead node are not current": {func(st *control.Status) {
			report(st, 5, DiskFull)
			leave(st, 5, 1, false)
		},
			"degraded 1m0s node-down copies-missing", "node 5 (h5) is down", ""},
		"a backup is just in time, despite errors and a gap": {func(st *control.Status) {
			b := backUp(st, 5*time.Minute)
			b.FailingSince, b.ExpireError = before(4*time.Minute), "denied"
			b.Gaps = []control.BackupGap{{After: 1, Before: 2}}
		}, "ok", fine, ""},
		"a backup is late": {func(st *control.Status) { backUp(st, 7*time.Minute) },
			"degraded 2m0s backup-late", "the backup is 7m behind", "check the network"},
		"a backup is late, and limited": {func(st *control.Status) { backUp(st, 7*time.Minute).Limit = 1 },
			"degraded 2m0s backup-late", "the backup is 7m behind", "raise its limit"},
		"a backup is late during a later full one": {func(st *control.Status) {
			beginBackup(st, 1).Latest = before(time.Hour)
		}, "degraded 55m0s backup-late", "the backup is 1h behind", ""},
		"the first backup takes long": {func(st *control.Status) { beginBackup(st, 1) }, "ok", fine, ""},
		"the first backup has just failed": {func(st *control.Status) {
			beginBackup(st, 1).FailingSince = before(time.Minute)
		}, "ok", fine, ""},
		"the first backup keeps failing": {func(st *control.Status) {
			beginBackup(st, 1).FailingSince = before(6 * time.Minute)
		}, "degraded 1m0s backup-late", "the first full backup keeps failing, so nothing can be restored yet",
			"the error"},
		"the first backup copies nothing": {func(st *control.Status) { beginBackup(st, 0) },
			"degraded 55m0s backup-late", "the first full backup has copied nothing, so nothing can be restored yet",
			""},
		"the first backup does not begin": {func(st *control.Status) { beginBackup(st, 0).Full = nil },
			"degraded 55m0s backup-late", "the first full backup has copied nothing, so nothing can be restored yet",
			""},
		"the first backup is about to begin": {func(st *control.Status) {
			backUp(st, time.Second).Latest = 0
		}, "ok", fine, ""},
		"a backup has halted": {func(st *control.Status) { backUp(st, time.Hour).Halted = true },
			"degraded backup-halted", "the backup has halted, because another cluster writes to its target",
			"dfs backup stop"},
		"a backup is damaged": {func(st *control.Status) { backUp(st, time.Second).Damaged = true },
			"degraded backup-damaged", "an object of the backup is missing or altered, or data has failed its checksum",
			"dfs backup sync --full"},
		"a full backup did not fit": {func(st *control.Status) {
			backUp(st, time.Second).GivenUp = &control.BackupGivenUp{NoRoom: true, Ended: before(time.Minute)}
		}, "degraded 1m0s backup-no-room", "a full backup was given up, because the target has no room for it", "dfs backup cancel"},
		"the check of a backup is stuck": {func(st *control.Status) { backUp(st, time.Second).Checked.Stuck = true },
			"degraded backup-unchecked", "the scheduled check cannot read the backup", "dfs backup status"},
		"a full backup was cancelled": {func(st *control.Status) {
			backUp(st, time.Second).GivenUp = &control.BackupGivenUp{}
		}, "ok", fine, ""},
		"a node cannot use the target": {func(st *control.Status) {
			backUp(st, time.Hour).Blocked = []control.BackupAccess{{Node: 2}, {Node: 9}} // the latter has been removed
		}, "degraded 55m0s backup-blocked backup-late", "node 2 (h2) cannot use the target of the backup",
			"Give it access"},
		"a node that waits does not judge the backup": {func(st *control.Status) {
			backUp(st, time.Hour)
			st.Phase = control.Waiting
		}, "unavailable not-serving", "node 1 (h1) is waiting", ""},
		"a replica has halted": {func(st *control.Status) { report(st, 3, ReplicaHalted) }, "degraded 1h0m0s replica-halted",
			"the replica of group 2 on node 3 (h3) has halted before an operation that its binary cannot decode", "intact"},
		"two of five nodes are upgraded": {func(st *control.Status) { upgrade(st, 2) }, "ok",
			fine + "; an upgrade is half done: 0.2.0 (b) on the nodes 1, 2, and 0.1.0 (a) on the nodes 3, 4, 5", ""},
		"all nodes are upgraded": {func(st *control.Status) { upgrade(st, 5) }, "ok",
			fine + "; an upgrade is not finalized: dfs upgrade finalize activates format 36", ""},
		"an upgrade is finalized": {func(st *control.Status) { upgrade(st, 5).Active = 36 }, "ok", fine, ""},
		"a finalization waits": {func(st *control.Status) {
			u := upgrade(st, 4)
			u.Finalizing = 36
			u.Obstacles = []string{"node 5 runs 0.1.0"}
		}, "degraded finalize-waiting", "the finalization of an upgrade is half done", "by itself"},
		"an installed binary is too old": {func(st *control.Status) { upgrade(st, 5).Nodes[1].Installed.Problem = "no" },
			"degraded binary-unusable", "the binary that is installed for node 2 (h2) could not start", "Do not restart"},
		"a restore": {restore, "unavailable restoring", restoring, "run dfs backup restore again"},
		"a node waits for a restore": {func(st *control.Status) { restore(st); st.Phase = control.Waiting },
			"unavailable restoring", restoring, ""},
		"a node is down during a restore": {func(st *control.Status) { restore(st); leave(st, 5, 1, false) },
			"unavailable restoring node-down", restoring, ""},
		"no quorum during a recovery from disks": {func(st *control.Status) {
			st.Nodes, st.Groups = st.Nodes[:2], []control.Group{{Unavailable: true}}
			st.Nodes[1].Connected = false
			st.Phase, st.Reassembling = control.Waiting, true
		}, "unavailable no-quorum node-down",
			"no quorum: node 1 (h1) reaches 1 of 2 nodes, and needs 2; the recovery from disks is unfinished",
			"start over"},
		"no quorum during a restore": {func(st *control.Status) {
			restore(st)
			for _, id := range []ids.NodeID{3, 4, 5} {
				leave(st, id, 1, false)
			}
			st.Phase, st.Groups[0].Unavailable = control.Waiting, true
		}, "unavailable no-quorum restoring node-down node-down node-down",
			"no quorum: node 1 (h1) reaches 2 of 5 nodes, and needs 3", ""},
	} {
		st := five()
		c.change(st)
		h := Assess(st)
		if got := outline(h); got != c.want || h.Summary != c.summary {
			t.Errorf("%s: got %q, %q; want %q, %q", name, got, h.Summary, c.want, c.summary)
		}
		for i, p := range h.Problems {
			if seen[p.Kind] = true; p.Next == "" || strings.Contains(p.Summary+p.Next, "{") ||
				i == 0 && !strings.Contains(p.Next, c.next) {
				t.Errorf("%s: %+v", name, p)
			}
		}
	}
	for _, kind := range Kinds() {
		if !seen[kind] {
			t.Errorf("no case has the kind %s", kind)
		}
	}
}

func outline(h control.Health) string {
	words := []string{string(h.Verdict)}
	if !h.Since.IsZero() {
		words = append(words, now.Sub(h.Since).String())
	}
	for _, p := range h.Problems {
		words = append(words, string(p.Kind))
	}
	return strings.Join(words, " ")
}

// The first problem decides the verdict, so none may follow a milder one.
func TestKindsAreOrdered(t *testing.T) {
	for i, k := range kinds[1:] {
		if k.verdict == control.Unavailable && kinds[i].verdict != control.Unavailable {
			t.Errorf("%s follows %s", k.name, kinds[i].name)
		}
	}
}

func TestAssessClient(t *testing.T) {
	home := five()
	leave(home, 5, 1, false)
	home.Health = Assess(home)
	client := &control.Status{Phase: control.Serving, Now: now}
	check := func(h control.Health, want string) {
		t.Helper()
		if got := outline(h); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
	check(AssessClient(client, home.Overview(), nil), outline(home.Health))
	check(AssessClient(client, home.Overview(), map[ids.Group]time.Time{2: now.Add(-time.Second)}),
		"unavailable 1s group-down node-down copies-missing")
	home = five()
	home.Restoring = true
	home.Health = Assess(home)
	check(AssessClient(client, home.Overview(), map[ids.Group]time.Time{2: now}), "unavailable restoring")
	client.Phase, client.PhaseSince, client.Clock.Problem = control.Waiting, now.Add(-time.Minute), "jumped"
	check(AssessClient(client, nil, nil), "unavailable 1m0s not-serving clock-wrong")
	client.OtherCluster = true
	if next := AssessClient(client, nil, nil).Problems[0].Next; !strings.Contains(next, "new token") {
		t.Errorf("a client that meets another cluster advises: %s", next)
	}
}

// Any user may learn where the backup is and what ails it, but not the errors and settings that name accounts.
func TestOverviewOfBackup(t *testing.T) {
	for _, halted := range []bool{false, true} {
		st := five()
		b := backUp(st, time.Hour)
		b.Endpoint, b.Recipients, b.Error, b.ExpireError = "secret", []string{"secret"}, "secret", "secret"
		b.Damage = "secret"
		b.Checked.Error = "secret"
		b.GivenUp = &control.BackupGivenUp{NoRoom: true, Error: "secret"}
		b.Halted, b.Blocked = halted, []control.BackupAccess{{Node: 2, Error: "secret"}}
		st.Health = Assess(st)
		public, err := json.Marshal(st.Overview().Status())
		if err != nil || strings.Contains(string(public), "secret") || !strings.Contains(string(public), b.Target) {
			t.Errorf("%s, %v", public, err)
		}
		if b.Error != "secret" || b.Blocked[0].Error != "secret" || st.Health.Problems[0].Detail != "secret" {
			t.Errorf("the status has lost its errors: %+v, %+v", b, st.Health)
		}
	}
}
