package main

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"dfs/internal/api/control"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/tasks"
)

func newScrub(e *env) *cobra.Command {
	var data string
	var fast bool
	cmd := &cobra.Command{
		Use:   "scrub",
		Short: "Verify and repair the data of a running node",
		Long: `Read the logs, indexes, checkpoints and state files of all replicas on a running node, verify them, and
repair what is damaged or missing from other replicas. If that takes a new copy of a whole replica, the command
waits for it; the node serves meanwhile. Damage that cannot be repaired is reported with its file;
the exit code is then 5.

Then compare the log and the state of each of these groups with those of its other replicas. A
replica that differs from the majority stops serving and is rebuilt; the exit code is 5 then too.
The replicas also compare themselves in the background.

Every node also scrubs by itself, once a week (scrub_every). While the node is being written to, either
kind of scrub works only a fortieth of the time, unless you pass --fast. The command can be interrupted at
any time. A rebuild then continues.`,
		Example: `  dfs scrub
  dfs scrub --data /var/lib/dfs`,
		Args: needArgs(),
		RunE: func(cmd *cobra.Command, _ []string) error {
			err := e.scrub(cmd.Context(), data, fast)
			if err != nil && errs.KindOf(err) != errs.Corrupt {
				return err
			}
			return cmp.Or(err, e.compare(cmd.Context(), data))
		},
	}
	cmd.Flags().StringVar(&data, "data", "", "data directory of the node (default: the one mounted here)")
	cmd.Flags().BoolVar(&fast, "fast", false, "do not give way to writers")
	return cmd
}

const (
	rebuildPoll    = 250 * time.Millisecond
	rebuildTimeout = 30 * time.Second // without progress
)

// A scrubber is one run of dfs scrub.
type scrubber struct {
	*env
	data string
	fast bool
	bar  *progress

	groups            []ids.Group // as of the latest response
	records, repaired int64
	report            []string // lines for stdout
	failure           error    // about the first damage that remains
}

func (e *env) scrub(ctx context.Context, data string, fast bool) (err error) {
	if data == "" { // once, because the mount is gone while the node restarts
		if data, err = await(ctx, e, guessNode("."), defaultNode); err != nil {
			return err
		}
	}
	s := scrubber{env: e, data: data, fast: fast, bar: e.newProgress(inBytes, false)}
	defer s.bar.clear()
	s.bar.set("verifying", 0, 0)
	for g := ids.Group(0); ; {
		if err := s.scrubReplica(ctx, g); err != nil {
			return err
		}
		next := slices.IndexFunc(s.groups, func(other ids.Group) bool { return other > g })
		if next < 0 {
			break
		}
		g = s.groups[next]
	}
	s.bar.clear()
	e.print("%d records verified, %d repaired\n", s.records, s.repaired)
	for _, line := range s.report {
		e.print("%s\n", line)
	}
	return s.failure
}

// scrubReplica verifies the node's replica of a group. After a rebuild it verifies the new one.
func (s *scrubber) scrubReplica(ctx context.Context, g ids.Group) error {
	var damaged []string
	req := control.ScrubRequest{Group: g, Fast: s.fast}
	for rebuilt := false; ; {
		r, err := s.ask(ctx, req)
		if err != nil {
			return err
		}
		if r.Rebuild != nil {
			last := r.Rebuild
			if !rebuilt { // a second rebuild would mean a failing disk
				if last, err = s.awaitRebuild(ctx, g, last); err != nil {
					return err
				}
			}
			if last != nil && last.Starting {
				err := errs.New(errs.Unavailable, "the replica of group %d has not started yet", g)
				return hint.Add(err, "see dfs status, and run dfs scrub again")
			}
			if last != nil {
				s.fail(last.Hint, fmt.Sprintf("the replica of group %d is damaged", g), last.Reason)
				return nil
			}
			if !r.Rebuild.Starting {
				s.report = append(s.report, fmt.Sprintf("rebuilt the replica of group %d: %s", g, r.Rebuild.Reason))
			}
			rebuilt, damaged, req.Part, req.From = !r.Rebuild.Starting, nil, 0, 0
			continue
		}
		if damaged = append(damaged, r.Damaged...); r.Done {
			s.fail("start all nodes and try again; otherwise restore the files from history or a backup",
				"some corrupt data has no intact replica", damaged...)
			return nil
		}
		if r.Part == req.Part && r.Next <= req.From {
			return errs.New(errs.Invalid, "invalid response from the node")
		}
		req.Part, req.From = r.Part, r.Next
		s.bar.set(fmt.Sprintf("verifying group %d", g), int64(r.Next), int64(r.End))
	}
}

func (s *scrubber) ask(ctx context.Context, req control.ScrubRequest) (*control.Scrub, error) {
	r, err := askNode(ctx, s.env, s.data, control.ScrubReplica, req)
	if err != nil {
		return nil, err
	}
	s.groups, s.repaired = r.Groups, s.repaired+r.Repaired
	for _, path := range r.Rewritten {
		s.repaired, s.report = s.repaired+1, append(s.report, "rewrote "+path)
	}
	if !req.Again {
		s.records += r.Records
	}
	return r, nil
}

// awaitRebuild waits for the rebuild of a replica. It returns the last state if that does not finish.
func (s *scrubber) awaitRebuild(ctx context.Context, g ids.Group, last *control.Rebuild) (*control.Rebuild, error) {
	s.bar.set(fmt.Sprintf("rebuilding group %d", g), 0, 0)
	for advanced := time.Now(); last != nil && !last.Stuck && time.Since(advanced) < rebuildTimeout; {
		if !tasks.Sleep(ctx, rebuildPoll) {
			return nil, ctx.Err()
		}
		r, err := s.ask(ctx, control.ScrubRequest{Group: g, Again: true})
		if err != nil {
			continue // the node restarts on a rebuilt root group
		}
		if r.Rebuild != nil && r.Rebuild.Progress != last.Progress {
			advanced = time.Now()
		}
		if r.Rebuild != nil && time.Since(advanced) > rebuildTimeout/3 {
			s.explained.Do(func() { s.say("waiting: the replica of group %d makes no progress: %s", g, r.Rebuild.Reason) })
		}
		last = r.Rebuild
	}
	return last, nil
}

// fail records damage that remains, if there is any.
func (s *scrubber) fail(next, summary string, damage ...string) {
	for _, d := range damage {
		s.report = append(s.report, "damaged: "+d)
		s.failure = cmp.Or(s.failure, hint.Add(errs.New(errs.Corrupt, "%s", summary), "%s", next))
	}
}
