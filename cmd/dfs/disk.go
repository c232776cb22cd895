package main

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"dfs/internal/api/control"
	"dfs/internal/cli/describe"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/tasks"
	"dfs/internal/node"
	"dfs/internal/node/datadir"

	"github.com/spf13/cobra"
)

const diskHelp = `A node stores files on one or more disks. Its data directory is disk 0. Each further
disk is a directory at which you have mounted a filesystem, such as ext4 or XFS, without RAID.

dfs spreads the replicas over the disks by their size. If a further disk fails, hangs or is not
mounted, the node goes on without it, and other disks take its replicas after half a minute. The
node cannot run without its data directory.`

func newDisk(e *env) *cobra.Command {
	cmd := &cobra.Command{
		Use:     "disk",
		Short:   "Add, list and remove the disks of a node",
		Long:    diskHelp,
		Example: "  dfs disk add /srv/disk2\n  dfs disk list\n  dfs disk remove /srv/disk2",
		RunE:    runGroup,
	}
	cmd.AddCommand(newDiskAdd(e), newDiskList(e), newDiskRemove(e))
	return cmd
}

const dataUsage = "data directory of the node (default: the one mounted here)"

func newDiskAdd(e *env) *cobra.Command {
	var data string
	var force bool
	cmd := &cobra.Command{
		Use:   "add DIRECTORY...",
		Short: "Store files on further disks",
		Long: `Make the local node store files in each DIRECTORY too. The command returns at once,
and data moves there in the background. It also works while the node is stopped, with --data.

The node creates one subdirectory, and writes nowhere else. So it never writes into the mount point
while the disk is not mounted. A directory on a filesystem that the node uses already is refused
without --force.

Adding a disk again takes back its removal, tells the node where it is mounted now, or gives it
another chance after a failure. A new disk in the place of an old one starts the removal of that.`,
		Example: `  dfs disk add /srv/disk2 /srv/disk3
  dfs disk add /srv/disk2 --data /var/lib/dfs`,
		Args: func(cmd *cobra.Command, args []string) error {
			return needArgs("a directory")(cmd, args[:min(1, len(args))])
		},
		RunE: func(cmd *cobra.Command, args []string) error {
			for _, dir := range args {
				if err := e.addDisk(cmd.Context(), data, absolute(dir), force); err != nil {
					return err
				}
			}
			return nil
		},
	}
	cmd.Flags().StringVar(&data, "data", "", dataUsage)
	cmd.Flags().BoolVar(&force, "force", false, "accept a directory on a filesystem that the node uses already")
	return cmd
}

// absolute returns an absolute path, or path itself if the working directory is gone.
func absolute(path string) string {
	if abs, err := filepath.Abs(path); err == nil {
		return abs
	}
	return path
}

func (e *env) addDisk(ctx context.Context, data, dir string, force bool) error {
	number, err := askNode(ctx, e, data, control.AddDisk, control.DiskRequest{Disk: dir, Force: force})
	switch {
	case err == nil:
		e.say("%s is disk %d; dfs disk list shows how it fills", dir, number)
	case errors.Is(err, control.ErrNotRunning) && data != "":
		data = absolute(data)
		c, _ := datadir.ReadConfig(filepath.Join(data, datadir.ConfigName)) // a node need not have one
		req := datadir.NewDiskRequest{Path: dir, Mount: c.Mount, Force: force}
		if err = datadir.AddDisks(data, []datadir.NewDiskRequest{req}, false); err == nil {
			e.say("the node will use %s when it starts", dir)
		}
	}
	return err
}

// newDisks are the disks that dfs init or dfs join gives a new node.
type newDisks []string

func (d *newDisks) addTo(cmd *cobra.Command) {
	cmd.Flags().StringArrayVar((*[]string)(d), "disk", nil,
		"store files in this `directory`; repeat it for each disk (default: only in the data directory)")
}

func (d newDisks) requests(c node.Config) (all []datadir.NewDiskRequest) {
	for _, dir := range d {
		all = append(all, datadir.NewDiskRequest{Path: absolute(dir), Mount: c.WithDefaults().Mount})
	}
	return all
}

// check precedes the creation of the node.
func (d newDisks) check(c node.Config, continues bool) error {
	return datadir.CheckDisks(absolute(c.Data), d.requests(c), continues)
}

// add follows it.
func (d newDisks) add(e *env, c node.Config) error {
	if len(d) == 0 {
		return nil
	}
	if err := datadir.AddDisks(c.Data, d.requests(c), true); err != nil {
		return hint.Add(errs.Wrap(errs.KindOf(err), err, "the node has been created, but without its disks"),
			"%s; then add each: dfs disk add DIRECTORY --data %s", hint.Of(err), hint.Quote(c.Data))
	}
	e.say("it stores files in %s", strings.Join(d, ", "))
	return nil
}

func newDiskList(e *env) *cobra.Command {
	var data string
	var asJSON bool
	cmd := &cobra.Command{
		Use:   "list",
		Short: "List the disks of all nodes",
		Long: `List the disks of all nodes, with their space and the groups of which each has a
replica. A disk is

  ok        in use
  full      in use, but without space for new data
  system    a data directory that stores no files
  missing   not mounted, or locked
  failed    returning errors
  hung      not answering
  unknown   part of a node that is down`,
		Example: `  dfs disk list
  dfs disk list --json`,
		Args: needArgs(),
		RunE: func(cmd *cobra.Command, _ []string) error {
			st, err := e.askStatus(cmd.Context(), data)
			if err != nil {
				return err
			}
			type row struct {
				Node ids.NodeID `json:"node"`
				control.Disk
			}
			var rows []row
			for _, n := range st.Nodes {
				for _, d := range n.Disks {
					rows = append(rows, row{n.Node, d})
				}
			}
			if len(rows) == 0 {
				return hint.Add(errs.New(errs.Unavailable, "the node does not know the disks yet"), "see why: dfs status")
			}
			if asJSON {
				return e.printJSON(rows)
			}
			return describe.WriteDisks(e.stdout, st.Nodes)
		},
	}
	cmd.Flags().StringVar(&data, "data", "", dataUsage)
	cmd.Flags().BoolVar(&asJSON, "json", false, "print JSON")
	return cmd
}

func newDiskRemove(e *env) *cobra.Command {
	var data string
	var force bool
	var discard discardFlags
	cmd := &cobra.Command{
		Use:   "remove DIRECTORY|NUMBER",
		Short: "Move the replicas off a disk, and stop using it",
		Long: `Move the replicas of one disk of the local node to other disks, and then delete the
node's files from it. The node keeps serving, and each replica pauses only to copy its last changes.
The command returns when the disk can be unmounted. If you interrupt it, the removal goes on; dfs
disk add takes it back. The data directory stays in use for the node's own state, but stores no more
files.

The replicas of a disk that does not work are rebuilt from other nodes, and its data stays on it.

Without --force, the command refuses if the data will not fit on the other disks, or if the disk
does not work and has the only current copy of some files. With --force, a replica that was out of
date then continues without the changes that it has missed. If there is none, the files are given
up; dfs lost lists them. --dry-run makes the same checks, and shows what would be lost. At a
terminal, the command asks before it loses anything.

A replica that has moved is verified before the original is deleted. If that keeps failing, repeat
the command with --force to let go of the original.`,
		Example: `  dfs disk remove /srv/disk2
  dfs disk remove 2 --force --dry-run`,
		Args: needArgs("a disk"),
		RunE: func(cmd *cobra.Command, args []string) error {
			ctx := cmd.Context()
			req := control.DiskRequest{Disk: args[0], Force: force}
			if _, err := strconv.Atoi(req.Disk); err != nil {
				req.Disk = absolute(req.Disk)
			}
			if ok, err := e.approveNamed(ctx, discard, func() (string, error) {
				dry := req
				dry.DryRun = true
				removal, err := askNode(ctx, e, data, control.RemoveDisk, dry)
				return strings.Join(append(removal.Losses, ""), "\n"), err
			}); !ok {
				return err
			}
			removal, err := askNode(ctx, e, data, control.RemoveDisk, req)
			if err != nil {
				return err
			}
			fmt.Fprint(e.stderr, strings.Join(append(removal.Losses, ""), "\n"))
			return e.awaitDiskRemoval(ctx, data, removal.Number)
		},
	}
	cmd.Flags().StringVar(&data, "data", "", dataUsage)
	cmd.Flags().BoolVar(&force, "force", false, "remove the disk even if its data is needed")
	discard.addTo(cmd)
	return cmd
}

// awaitDiskRemoval waits until the node no longer uses a disk, and reports the progress.
func (e *env) awaitDiskRemoval(ctx context.Context, data string, number ids.Disk) error {
	const pollPeriod, pollsPerReport = 250 * time.Millisecond, 8
	for polls, reported := 1, ""; ; polls++ {
		p, err := askNode(ctx, e, data, control.DiskLeft, number)
		if err == nil && !p.Left && !tasks.Sleep(ctx, pollPeriod) {
			err = ctx.Err()
		}
		switch {
		case errors.Is(err, errs.Interrupted) && ctx.Err() == nil:
			return err
		case err != nil:
			return hint.Add(err, "the removal goes on while the node runs; see: dfs disk list")
		case p.Left && number == 0:
			e.say("the data directory stores no more files")
			return nil
		case p.Left && !p.Wiped:
			e.say("removed disk %d, but could not delete its data, which may include purged files; "+
				"keep it until dfs status says ok and dfs lost lists nothing, and wipe it before it leaves your hands", number)
			return nil
		case p.Left:
			e.say("removed disk %d; it can be unmounted", number)
			return nil
		case p.Obstacle != "":
			if p.Obstacle != reported {
				e.say("the node will try again: %s", p.Obstacle)
			}
			reported = p.Obstacle
		case polls%pollsPerReport == 0:
			reported = e.reportRebalancing(ctx, data, reported)
		}
	}
}
