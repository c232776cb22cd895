package health

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"dfs/internal/api/control"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
)

// The kinds of problems. Scripts and alert rules depend on their values.
const (
	NoAnswer   control.Kind = "no-answer"   // the node, client or mount that was asked does not answer
	RolledBack control.Kind = "rolled-back" // the node or client has stopped, because the cluster was rolled back
	NoQuorum   control.Kind = "no-quorum"   // the node reaches no majority of the cluster
	NotServing control.Kind = "not-serving" // the node or client is starting, stopping or waiting
	Restoring  control.Kind = "restoring"   // dfs backup restore has begun and not finished
	GroupDown  control.Kind = "group-down"  // no replica of a group with files serves

	RollbackSeen   control.Kind = "rollback-seen"   // a client has told a node that the cluster was rolled back
	Corrupt        control.Kind = "corrupt"         // a replica has records of which no peer has sent a good copy
	RebuildStuck   control.Kind = "rebuild-stuck"   // a damaged replica cannot be rebuilt
	NodeDown       control.Kind = "node-down"       // a node is not connected
	DiskDown       control.Kind = "disk-down"       // a disk has failed, hangs or is not mounted
	DiskFull       control.Kind = "disk-full"       // a disk has no space for new data
	ReplicaDiffers control.Kind = "replica-differs" // the state of a replica differs from its group's
	ReplicaFailed  control.Kind = "replica-failed"  // a replica has stopped or cannot start
	ReplicaDamaged control.Kind = "replica-damaged" // a replica is being rebuilt
	NodeSlow       control.Kind = "node-slow"       // a node is far slower than its peers
	NodeBehind     control.Kind = "node-behind"     // a node is connected, but not in the view
	CopiesMissing  control.Kind = "copies-missing"  // a group has fewer current replicas than it should
	PlanOverdue    control.Kind = "plan-overdue"    // the leader has waited too long for what it needs to plan
	CopiesTooFew   control.Kind = "copies-too-few"  // the layout has fewer copies than the nodes could hold
	MoveFailed     control.Kind = "move-failed"     // a replica cannot be moved to another disk of its node
	MountFailed    control.Kind = "mount-failed"    // a node serves, but has no working mount
	MountHides     control.Kind = "mount-hides"     // a node's mount covers files on its local disk
	ClockWrong     control.Kind = "clock-wrong"     // the clock of a node or client is or was wrong
	ReplicaHalted  control.Kind = "replica-halted"  // a replica has met an operation that its binary cannot decode
	KeysWaiting    control.Kind = "keys-waiting"    // a rotation of the keys has not reached all nodes

	BinaryUnusable  control.Kind = "binary-unusable"  // the installed binary of a node or client could not start
	FinalizeWaiting control.Kind = "finalize-waiting" // dfs upgrade finalize has begun, and waits for a node

	BackupHalted  control.Kind = "backup-halted"  // another cluster writes to the target of the backup
	BackupDamaged control.Kind = "backup-damaged" // an object of the backup is missing or altered
	BackupBlocked control.Kind = "backup-blocked" // a node cannot use the target of the backup
	BackupNoRoom  control.Kind = "backup-no-room" // a full backup was given up, because the target was full
	BackupLate    control.Kind = "backup-late"    // the backup is too old, or the first one does not advance

	BackupUnchecked control.Kind = "backup-unchecked" // the scheduled check cannot read the objects of the backup
)

// A kind gives the meaning of a control.Kind. In the texts, {node} and {group} stand for the subject
// of the fault. explain, if set, returns the texts instead.
type kind struct {
	name          control.Kind
	verdict       control.Verdict
	summary, next string
	explain       func(cluster, control.Fault) (summary, next string)
}

// kinds is ordered by gravity, and causes come before their effects.
var kinds = []kind{
	{name: NoQuorum, verdict: control.Unavailable, explain: cluster.explainNoQuorum},
	{name: NotServing, verdict: control.Unavailable, explain: cluster.explainNotServing},
	{
		name: Restoring, verdict: control.Unavailable,
		summary: "a restore from a backup has not finished",
		next: "Calls on all files wait until it has. If it was interrupted, run dfs backup restore again, " +
			"or call it off with dfs backup restore --cancel.",
	},
	{name: GroupDown, verdict: control.Unavailable, explain: cluster.explainGroupDown},
	{name: RollbackSeen, verdict: control.Degraded, explain: cluster.explainRollbackSeen},
	{
		name: Corrupt, verdict: control.Degraded,
		summary: "{node} has corrupt data in {group} that is not repaired",
		next:    "Reads of that data wait or fail. Start all nodes, and run dfs scrub on that one.",
	},
	{
		name: RebuildStuck, verdict: control.Degraded,
		summary: "the replica of {group} on {node} is damaged, and cannot be rebuilt",
		next:    "The node keeps trying. Keep its files, and run dfs scrub there to see what it lacks.",
	},
	{
		name: ReplicaHalted, verdict: control.Degraded,
		summary: "the replica of {group} on {node} has halted before an operation that its binary cannot decode",
		next:    "Its data is intact. Install the release that the other nodes run; see dfs upgrade status.",
	},
	{
		name: BinaryUnusable, verdict: control.Degraded,
		summary: "the binary that is installed for {node} could not start",
		next: "Do not restart that machine, and upgrade no others. dfs status -v there says why. " +
			"Install the running release again, or correct the configuration.",
	},
	{name: NodeDown, verdict: control.Degraded, explain: cluster.explainNodeDown},
	{name: DiskDown, verdict: control.Degraded, explain: cluster.explainDiskDown},
	{name: DiskFull, verdict: control.Degraded, explain: cluster.explainDiskFull},
	{
		name: ReplicaDiffers, verdict: control.Degraded,
		summary: "the replica of {group} on {node} differs from the others",
		next:    "It is rebuilt if the others are a majority. Test the memory and the disk of that machine.",
	},
	{
		name: ReplicaFailed, verdict: control.Degraded,
		summary: "the replica of {group} on {node} has failed",
		next:    "The node retries. See its log and dmesg.",
	},
	{
		name: ReplicaDamaged, verdict: control.Degraded,
		summary: "the replica of {group} on {node} is damaged",
		next:    "It is being rebuilt from another replica. Check that disk.",
	},
	{name: NodeSlow, verdict: control.Degraded, explain: cluster.explainNodeSlow},
	{
		name: NodeBehind, verdict: control.Degraded,
		summary: "{node} runs, but is not in the view",
		next:    "It rejoins when it has caught up. dfs status on that node says what it waits for.",
	},
	{name: CopiesMissing, verdict: control.Degraded, explain: cluster.explainCopiesMissing},
	{name: PlanOverdue, verdict: control.Degraded, explain: cluster.explainPlanOverdue},
	{
		name: CopiesTooFew, verdict: control.Degraded,
		summary: "no further copies of {group} are planned, although there are nodes for them",
		next: "Stop none of its nodes. Add space if the others lack it; " +
			"otherwise restart the first node that runs, which plans, and see its log.",
	},
	{name: KeysWaiting, verdict: control.Degraded, explain: cluster.explainKeysWaiting},
	{
		name: FinalizeWaiting, verdict: control.Degraded,
		summary: "the finalization of an upgrade is half done",
		next:    "It goes on by itself once every node runs the new release. dfs upgrade status says what is in the way.",
	},
	{
		name: MoveFailed, verdict: control.Degraded,
		summary: "the replica of {group} on {node} cannot be moved to another disk",
		next:    "The node keeps the original, and tries again. dfs status -v there says why.",
	},
	{
		name: MountFailed, verdict: control.Degraded,
		summary: "{node} has no working mount",
		next:    "It stores and votes, and keeps trying. dfs status there says why.",
	},
	{
		name: MountHides, verdict: control.Degraded,
		summary: "the mount of {node} hides files that were written to its local disk",
		next:    "Move them. dfs status there says how.",
	},
	{
		name: ClockWrong, verdict: control.Degraded,
		summary: "the clock of {node} is or was wrong",
		next:    "Run dfs clock there, which says what to do.",
	},
	{
		name: BackupHalted, verdict: control.Degraded,
		summary: "the backup has halted, because another cluster writes to its target",
		next:    "Nothing new is backed up. Run dfs backup stop, and then dfs backup init with another target.",
	},
	{
		name: BackupDamaged, verdict: control.Degraded,
		summary: "an object of the backup is missing or altered, or data has failed its checksum",
		next:    "A restore may lose files until a full backup is complete. To begin one: dfs backup sync --full.",
	},
	{
		name: BackupBlocked, verdict: control.Degraded,
		summary: "{node} cannot use the target of the backup",
		next:    "The backup stalls while that node leads a group. Give it access; dfs backup status has the error.",
	},
	{name: BackupLate, verdict: control.Degraded, explain: cluster.explainBackupLate},
	{
		name: BackupNoRoom, verdict: control.Degraded,
		summary: "a full backup was given up, because the target has no room for it",
		next:    "The current chain goes on. Make room and run dfs backup sync --full, or do without: dfs backup cancel.",
	},
	{
		name: BackupUnchecked, verdict: control.Degraded,
		summary: "the scheduled check cannot read the backup",
		next:    "dfs backup status has the error. If the store archives its objects, run dfs backup set --check 0.",
	},
}

// Kinds returns the kinds of problems that Assess can find, the gravest first.
func Kinds() (all []control.Kind) {
	for _, k := range kinds {
		all = append(all, k.name)
	}
	return all
}

func (c cluster) explainNoQuorum(control.Fault) (summary, next string) {
	up := c.count(isConnected)
	all := c.count(isAny)
	summary = fmt.Sprintf("no quorum: %s reaches %d of %d nodes, and needs %d", c.name(c.Node), up, all, all/2+1)
	if c.Reassembling {
		return summary + "; the recovery from disks is unfinished",
			"The disks keep their data. Start the nodes that have joined. " + control.StartOver
	}
	return summary, "Calls wait, and continue when enough nodes are back. Start them, or repair the network."
}

func (c cluster) explainNotServing(control.Fault) (summary, next string) {
	summary = fmt.Sprintf("%s is %s", c.name(c.Node), c.Phase)
	if c.Phase == control.Failed {
		summary = c.name(c.Node) + " has failed"
	}
	if c.Reason != "" {
		summary += ": " + c.Reason
	}
	if c.Reassembling {
		return summary, "The disks keep their data, and calls on the mount wait until the recovery has finished."
	}
	if c.OtherCluster {
		return summary, "Calls wait, and it keeps trying. If the cluster was rebuilt from its disks, it has new keys: " +
			"unmount, and mount with a new token from dfs token create --client. Otherwise check the nodes' addresses."
	}
	if c.Node == 0 && c.Phase == control.Waiting {
		return summary, "Calls wait, and it keeps trying. Start the nodes, or repair the network."
	}
	if c.Phase == control.Stopping || c.Phase == control.Failed {
		return summary, "Its log says why. Ask another node about the cluster."
	}
	return summary, "Calls on its mount wait or fail until it serves. Ask another node about the cluster."
}

func (c cluster) explainGroupDown(f control.Fault) (summary, next string) {
	g := c.group(*f.Group)
	files := "its files"
	if g.Namespace {
		files = "all files"
	}
	summary = fmt.Sprintf("group %d does not answer, so calls on %s wait", g.Group, files)
	nodes := slices.DeleteFunc(slices.Clone(g.Nodes), func(id ids.NodeID) bool { // a forced recovery has removed those
		return !slices.ContainsFunc(c.Nodes, func(n control.Node) bool { return n.Node == id })
	})
	switch down := c.down(nodes); {
	case !c.hasView():
		return summary, "It returns with the quorum."
	case len(g.Members) == 0 && c.brokenDisks(g.Group) != "":
		return summary, "It returns with a replica that has its last changes. Mount or repair " +
			c.brokenDisks(g.Group) + "."
	case len(g.Members) > 0 || len(down) == 0:
		return summary, "It returns once a replica has recovered or taken over. If not, see dfs status on " +
			c.names(nodes) + "."
	default:
		return summary, "It returns with a replica that has its last changes. Start " + c.names(down) + "."
	}
}

// explainRollbackSeen takes the client from the detail of the fault, such as "client 3".
func (c cluster) explainRollbackSeen(f control.Fault) (summary, next string) {
	return fmt.Sprintf("%s has told %s that the cluster was rolled back", cmp.Or(f.Detail, "a client"), c.name(f.Node)),
		"If machines were restored from snapshots, later changes are gone: repeat any revocations, and check the work " +
			"of the clients. If none were, revoke that client. This report ends after an hour."
}

func (c cluster) explainNodeDown(f control.Fault) (summary, next string) {
	n := c.node(f.Node)
	summary = c.name(n.Node) + " is down"
	switch {
	case !c.hasView(): // the fault may be on this side
		return c.name(n.Node) + " cannot be reached", "Start it, or repair the network."
	case n.InView:
		return c.name(n.Node) + " cannot be reached", "The cluster continues without it within seconds."
	case slices.ContainsFunc(c.Groups, func(g control.Group) bool {
		return g.HasFiles() && g.Unavailable && slices.Contains(g.Nodes, n.Node)
	}):
		return summary, "It may have the last copy of some files, so nothing is rebuilt. Start it."
	case n.Lost && c.stores(n.Node) && c.hasSpare():
		return summary, "Its replicas are being rebuilt on other nodes, if they have the space. Start it if you can."
	case !c.hasSpare():
		return summary, fmt.Sprintf("No other node can take its replicas. Start it; only if it is lost for good: "+
			"dfs node replace %d", n.Node)
	case !c.stores(n.Node):
		return summary, fmt.Sprintf("It has no replicas, but counts for the quorum. Start it; only if it is lost "+
			"for good: dfs node remove %d", n.Node)
	}
	wait := hlc.FormatSpan(max(time.Second, n.LostAt.Sub(c.Now).Round(time.Second)))
	return summary, "Start it. Otherwise other nodes begin to rebuild its replicas in " + wait + "."
}

func (c cluster) explainDiskFull(f control.Fault) (summary, next string) {
	summary = fmt.Sprintf("the disk of %s is full", c.name(f.Node))
	if f.Disk != "" {
		summary = fmt.Sprintf("the disk %s of %s is full", f.Disk, c.name(f.Node))
	}
	if slices.ContainsFunc(c.node(f.Node).Disks, func(d control.Disk) bool {
		return d.Path == f.Disk && d.Number != 0 && len(d.Groups) == 0
	}) {
		return summary, "Other disks have taken its replicas. Delete what other programs store there."
	}
	return summary, "Writes to its groups fail until there is space. dfs du shows what dfs stores; " +
		"for other programs, see df and df -i."
}

func (c cluster) explainDiskDown(f control.Fault) (summary, next string) {
	disks := c.node(f.Node).Disks
	d := disks[slices.IndexFunc(disks, func(d control.Disk) bool { return d.Broken() && d.Path == f.Disk })]
	what := map[string]string{"missing": "is not mounted", "failed": "has failed"}[d.State]
	summary = fmt.Sprintf("the disk %s of %s %s", d.Path, c.name(f.Node), cmp.Or(what, "does not answer"))
	mend := "Mount or repair it"
	if d.State == "missing" {
		mend = "Mount it, or give its new mount point to dfs disk add"
	}
	switch waits := slices.ContainsFunc(d.Groups, func(g ids.Group) bool { return c.group(g).Unavailable }); {
	case waits:
		return summary, "It may have the last copy of some files, so the node waits for it. " + mend + "."
	case len(d.Groups) == 0:
		return summary, fmt.Sprintf("Other disks have taken its replicas. %s; if it is lost for good, run there: "+
			"dfs disk remove %d", mend, d.Number)
	case d.RebuildAt.After(c.Now):
		wait := hlc.FormatSpan(max(time.Second, d.RebuildAt.Sub(c.Now).Round(time.Second)))
		return summary, mend + ". Otherwise other disks begin to rebuild its replicas in " + wait + "."
	}
	return summary, "Other disks rebuild its replicas, if they have the space. If not, add one: dfs disk add"
}

func (c cluster) explainNodeSlow(f control.Fault) (summary, next string) {
	n := c.node(f.Node)
	summary = fmt.Sprintf("the %s of %s is far slower than those of its peers", n.Slow, c.name(n.Node))
	if n.Demoted {
		return summary, "Writes do not wait for it. It counts as a copy again when it keeps up."
	}
	return summary, "Writes wait for it. Repair that part."
}

func (c cluster) explainCopiesMissing(f control.Fault) (summary, next string) {
	g := c.group(*f.Group)
	summary = fmt.Sprintf("group %d has %d of %d copies", g.Group, len(g.Members), g.Copies(c.Replicas))
	switch coming := c.catchingUp(g); {
	case len(coming) > 0:
		return summary, "The data is being copied to " + c.names(coming) + ". Stop no other node meanwhile."
	case len(g.Wanted) < g.Due:
		return summary, c.adviseVacancy(g)
	}
	return summary, "Stop no other node until the copies are back."
}

// adviseVacancy says what to do about a group for which the layout has fewer replicas than are due.
func (c cluster) adviseVacancy(g control.Group) string {
	staying := c.count(func(n control.Node) bool { return !n.Leaving })
	if staying >= g.Due {
		return "Stop no other node. If the copy does not begin within seconds, a node lacks a disk with space: " +
			"see dfs disk list, and dfs disk add."
	}
	for _, n := range c.Nodes {
		switch {
		case n.Expected && n.Connected:
			return "The data will be copied to " + c.name(n.Node) + " once it has joined. Stop no other node meanwhile."
		case n.Expected:
			return fmt.Sprintf("Start %s, which has been admitted but does not run; only if it is lost for good: "+
				"dfs node replace %d", c.name(n.Node), n.Node)
		}
	}
	return fmt.Sprintf("The cluster has too few nodes. Add one with dfs token create and dfs join, "+
		"or accept fewer copies: dfs replicas %d", max(staying, 1))
}

func (c cluster) explainPlanOverdue(f control.Fault) (summary, next string) {
	if f.Node == 0 {
		return "the members of the cluster keep changing, so the layout is planned in between",
			"No data is at risk from that. See the logs for the node that keeps leaving."
	}
	return c.name(f.Node) + " has not reported on its disks",
		"Replicas are placed without knowing its free space. See its log, and restart it if this lasts."
}

func (c cluster) explainKeysWaiting(control.Fault) (summary, next string) {
	if c.Keys.Preparing {
		return "the old keys are still in force: their rotation waits for " + c.names(c.Keys.Nodes),
			"It goes on when they run. To go on without them, run dfs keys rotate again."
	}
	return "the rotation of the keys has not reached " + c.names(c.Keys.Nodes),
		"A node gets the new keys when it returns. Remove one whose disk has left your hands."
}
