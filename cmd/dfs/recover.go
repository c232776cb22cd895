package main

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"dfs/internal/api/control"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/ids"
	"dfs/internal/linux/systemd"
	"dfs/internal/node"
	"dfs/internal/node/datadir"
	"dfs/internal/node/membership"
	"dfs/internal/node/rebalance"

	"github.com/spf13/cobra"
)

const recoverHelp = `When a majority of the nodes is lost permanently, the rest wait forever, because they cannot tell
that from a partition. This command removes the lost nodes from a stopped node's configuration. Run
it on every surviving node with the same list, then start them.

If a majority remains, but a group has only a replica that was out of date, run it on the node of that
replica alone. Once started, that node removes the lost ones from the cluster, like dfs node remove
--force, and the group continues from the freshest replica that is running. It removes none if one of
them has returned by then.

It prints the time of the last change that the node has. If the node was down before the others were
lost, later changes are gone. Lost nodes are refused if they return, so never use this during a
network partition. If some files have no copy on the survivors, it needs --force, and gives them up.
Add new machines with dfs token create and dfs join.

If all nodes have lost their data directories, --disk rebuilds the cluster from the disks that store
its files, with history, snapshots and quotas. Run it on one machine, with a new data directory and all
disks of that machine, and start the node. On each other machine, run dfs join with --disk and a token
from dfs token create. The cluster serves when all have started. dfs status says what it waits for; to go
on without some nodes or disks, run this command for the running node with --lost or --force. The cluster
has new keys, so clients need new tokens, and a backup must be set up again.

--dry-run shows what would be lost. At a terminal the command asks first. In a script, --lost and --force
count as the answer. With --disk it never asks: the nodes named by --lost are given up once the node starts.`

// recoverFlags are the flags of dfs node recover.
type recoverFlags struct {
	node.Config
	disks   newDisks
	lost    []ids.NodeID
	force   bool
	discard discardFlags
}

func newNodeRecover(e *env) *cobra.Command {
	var f recoverFlags
	var texts []string
	cmd := &cobra.Command{
		Use:   "recover --data DIR (--lost ID... | --disk DIR...)",
		Short: "Continue after most nodes, all data directories, or all current replicas of a group are lost",
		Long:  recoverHelp,
		Example: `  dfs node recover --data /var/lib/dfs --lost 2,3
  dfs node recover --data /var/lib/dfs --lost 2,3 --dry-run
  dfs node recover --data /var/lib/dfs --listen 10.0.0.1:7940 --mount /mnt/dfs --disk /srv/disk1 --disk /srv/disk2`,
		Args: needArgs(),
		RunE: func(cmd *cobra.Command, _ []string) error {
			for _, text := range texts {
				id, err := parseNode(cmd, text)
				if err != nil {
					return err
				}
				f.lost = append(f.lost, id)
			}
			waiting, err := datadir.ReadReassembly(f.Data)
			switch {
			case err != nil:
				return err
			case f.Data != "" && len(f.disks) > 0:
				return e.recoverFromDisks(cmd, f, waiting != nil && datadir.IsDataDir(f.Data))
			case f.Data != "" && waiting != nil && (f.lost != nil || f.force || f.discard.dryRun):
				return e.giveUpDisks(cmd.Context(), f)
			case f.Data == "" || f.lost == nil:
				return usageError("for example: "+firstExample(cmd), "dfs node recover needs --data DIR and --lost ID")
			}
			return e.recoverQuorum(cmd.Context(), f)
		},
	}
	newNodeFlags(cmd, &f.Config)
	cmd.Flags().Lookup("data").Usage = "data directory of the stopped node; with --disk, a new one"
	cmd.Flags().StringSliceVar(&texts, "lost", nil, "ID of a lost node; repeat the flag or separate IDs by commas")
	cmd.Flags().StringArrayVar((*[]string)(&f.disks), "disk", nil,
		"`directory` with the files of this machine's former node; repeat it for each disk")
	cmd.Flags().BoolVar(&f.force, "force", false, "go on although some files have no copy left, or with --disk only an old one")
	f.discard.addTo(cmd)
	return cmd
}

// recoverQuorum removes the lost nodes from the cluster of a stopped node.
func (e *env) recoverQuorum(ctx context.Context, f recoverFlags) error {
	var approved bool
	r, err := datadir.Recover(f.Data, f.lost, func(r datadir.Recovered) (_ bool, err error) {
		if err := checkCopies(r); err != nil && !f.force {
			return false, hint.Add(err, "%s; to give those files up and keep the others, add --force, first with --dry-run",
				hint.Of(err))
		}
		approved, err = e.approveNamed(ctx, f.discard, func() (string, error) { return recoveryEffect(r), nil })
		return approved, err
	})
	if err == nil && approved {
		e.reportRecovery(r, f.Data)
	}
	return err
}

// checkCopies fails if the survivors may have no usable copy of some files.
func checkCopies(r datadir.Recovered) error {
	if len(r.DeadDisks) > 0 {
		err := errs.New(errs.Corrupt, "cannot read the last copy of some files, on %s", strings.Join(r.DeadDisks, " and "))
		return hint.Add(err, "mount that disk, or restore a backup into a new cluster")
	}
	if len(r.Gone) == 0 {
		return nil
	}
	err := errs.New(errs.Invalid, "as far as node %d knows, all copies of some files are lost with %s",
		r.Node, ids.Names(r.Holders))
	return hint.Add(err, "start one of these if it is not lost after all, or restore a backup into a new cluster")
}

// recoverFromDisks creates the first node of a cluster from the disks of a former one. With resume, the data directory
// exists already, and only gets the disks.
func (e *env) recoverFromDisks(cmd *cobra.Command, f recoverFlags, resume bool) error {
	found, err := datadir.FindManifest(f.disks.requests(f.Config))
	if err == nil && found.Manifest == nil {
		err = hint.Add(errs.New(errs.NotFound, "found no files of a cluster on %s", strings.Join(f.disks, ", ")),
			"mount the disks, and name the directories that dfs init, dfs join or dfs disk add was given")
	}
	if err != nil {
		return refused{err}
	}
	for _, n := range f.lost {
		if n == found.Owner.Node || !slices.Contains(found.Nodes, n) {
			return refused{errs.New(errs.Invalid, "node %d cannot be lost: the cluster has %s, and these are the disks of node %d",
				n, ids.Names(found.Nodes), found.Owner.Node)}
		}
	}
	awaited := slices.DeleteFunc(slices.Clone(found.Nodes), func(n ids.NodeID) bool {
		return n == found.Owner.Node || slices.Contains(f.lost, n)
	})
	if f.discard.dryRun {
		e.print("%s", describeDisks(found, awaited, f.lost))
		return nil
	}
	f.Data = absolute(f.Data)
	if !resume {
		if err := needFlags(cmd, "listen"); err != nil {
			return err
		}
		if err := f.disks.check(f.Config, true); err != nil {
			return refused{err}
		}
		made, err := membership.Refound(f.Config, found.Manifest, f.lost)
		if err != nil {
			return refused{err}
		}
		e.say("created cluster %q anew, %s, with node %d in %s", made.Config.Cluster, made.Authority.Short(),
			made.Config.ID, f.Data)
	}
	if err := f.disks.add(e, f.Config); err != nil {
		return err
	}
	e.reportMissingDisks(found)
	if len(f.lost) > 0 {
		e.say("once started, it goes on %s", withoutDisks(f.lost))
	}
	e.say("start it with: %s", systemd.Local.Enable(f.Data))
	if len(awaited) > 0 {
		e.say("it then waits for %s. For each, run dfs token create here, and there: "+
			"dfs join TOKEN --data DIR --listen HOST:PORT --disk DIRECTORY...", ids.Names(awaited))
	}
	e.say("the cluster has new keys: give its clients new tokens, and set its backup up again if it had one")
	return nil
}

// describeDisks is the dry run of recoverFromDisks.
func describeDisks(found datadir.FormerDisks, awaited, lost []ids.NodeID) string {
	text := fmt.Sprintf("these are disks of %v, which had %s at %v\n", found.Owner, ids.Names(found.Nodes), found.Time)
	for _, path := range slices.Sorted(maps.Keys(found.Replicated)) {
		text += fmt.Sprintf("%s has replicas of the groups %v\n", path, found.Replicated[path])
	}
	for _, path := range found.Missing {
		text += fmt.Sprintf("the disk that was at %s is missing\n", path)
	}
	if len(awaited) > 0 {
		text += fmt.Sprintf("would wait for the disks of %s\n", ids.Names(awaited))
	}
	if len(lost) > 0 {
		text += "would go on " + withoutDisks(lost) + "\n"
	}
	return text + "would ask first if the disks show that changes are missing\n"
}

// withoutDisks says what it costs to give nodes up before any disks have been compared.
func withoutDisks(lost []ids.NodeID) string {
	return fmt.Sprintf("without %s, whose disks cannot be added later, and without any changes that only they have",
		ids.Names(lost))
}

// reportMissingDisks warns of the disks that a former node had, and that the command was not given.
func (e *env) reportMissingDisks(found datadir.FormerDisks) {
	for _, path := range found.Missing {
		e.say("the node had another disk at %s; if that still exists, run dfs disk add before you start the node", path)
	}
}

// giveUpDisks lets a recovery from disks go on without what it is waiting for.
func (e *env) giveUpDisks(ctx context.Context, f recoverFlags) error {
	req := control.ReassembleRequest{Lost: f.lost}
	r, err := askNode(ctx, e, f.Data, control.Reassemble, req)
	if errors.Is(err, control.ErrNotRunning) {
		return hint.Add(err, "the recovery from disks needs running nodes; start this one: %s", systemd.Local.Start(f.Data))
	}
	if err != nil {
		return err
	}
	lines := slices.Concat(r.Notes, r.Losses)
	if len(r.Missing) > 0 {
		lines = append(lines, "would go on without "+ids.Names(r.Missing)+", whose disks cannot be added later")
	}
	if r.Since != 0 {
		lines = append(lines, fmt.Sprintf("would discard any changes after %v that only those disks have", r.Since))
	}
	effect := strings.Join(append(lines, ""), "\n")
	if ok, err := e.approveNamed(ctx, f.discard, func() (string, error) { return effect, nil }); !ok {
		return err
	}
	req.Commit = true
	req.Losses = r.Losses
	if _, err := askNode(ctx, e, f.Data, control.Reassemble, req); err != nil {
		return err
	}
	for _, loss := range r.Losses {
		e.say("%s", loss)
	}
	e.say("the recovery goes on; when dfs status says ok, list the files whose contents are gone: dfs lost MOUNT")
	return nil
}

// recoveryEffect says what dfs node recover would give up.
func recoveryEffect(r datadir.Recovered) string {
	text := fmt.Sprintf("would reduce the cluster to %s", ids.Names(r.Remaining))
	lines := slices.Concat([]string{text}, recoveredGroups(r))
	return strings.Join(lines, "\n") + "\nwould discard the changes that only the lost nodes have\n"
}

// recoveredGroups says how the groups of the lost nodes continue, as far as a stopped node can tell.
func recoveredGroups(r datadir.Recovered) (lines []string) {
	for _, g := range r.Gone {
		lines = append(lines, fmt.Sprintf("group %d has no replica left that node %d knows of; "+
			"its files are lost unless a survivor has got one since", g, r.Node))
	}
	for _, g := range r.Stale {
		lines = append(lines, fmt.Sprintf("group %d has only replicas that are out of date", g))
	}
	for _, g := range r.Unreadable {
		lines = append(lines, fmt.Sprintf("group %d: the replica on node %d cannot be read; if its disk can come back, "+
			"mount it before you start the node, or the group continues from an older copy if there is one", g, r.Node))
	}
	for _, path := range r.DeadDisks {
		lines = append(lines, fmt.Sprintf("%s has the last copy of some files; once started, the node waits until you "+
			"mount that disk, or give its files up: dfs disk remove %s --force", path, hint.Quote(path)))
	}
	if len(r.Strangers) > 0 {
		lines = append(lines, fmt.Sprintf("node %d has missed the admission of %s, which it takes for lost; if such a node "+
			"has survived, keep its disks: they may have the last copy of some files", r.Node, ids.Names(r.Strangers)))
	}
	for _, g := range r.Replicas {
		text := fmt.Sprintf("group %d: node %d has the changes up to %v", g.Group, r.Node, g.Upto)
		if len(g.Others) > 0 {
			text += fmt.Sprintf("; any later changes are lost, unless the replica on %s has them", ids.Names(g.Others))
		} else {
			text += ", and the last replica; any later changes are lost"
		}
		lines = append(lines, text)
		if g.Namespace {
			lines = append(lines, fmt.Sprintf("group %d holds the namespace: if it has missed changes, %s",
				g.Group, rebalance.NamespaceLoss))
		}
	}
	return lines
}

// reportRecovery says what dfs node recover has done, what may be lost, and what to do next.
func (e *env) reportRecovery(r datadir.Recovered, data string) {
	if !r.Quorum {
		e.say("the cluster is now %s", ids.Names(r.Remaining))
	}
	for _, line := range recoveredGroups(r) {
		e.say("%s", line)
	}
	if !r.Quorum && len(r.Remaining) > 1 {
		e.say("run this on all of %s before you start any", ids.Names(r.Remaining))
	}
	e.say("start it with: %s", systemd.Local.Start(data))
	if r.Quorum {
		e.say("it then removes %s from the cluster", ids.Names(r.Lost))
	}
	if !r.Quorum {
		e.say("then repeat any recent dfs client revoke and dfs keys rotate, which the survivors may have missed")
	}
	if len(r.Gone)+len(r.Stale)+len(r.Replicas) > 0 {
		e.say("then list the files whose contents are gone: dfs lost MOUNT, or MOUNT/@snapshots/NAME")
		e.say("other files may have the contents of the times above; keep your backups until you have checked")
	}
}
