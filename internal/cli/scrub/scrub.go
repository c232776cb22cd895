package scrub

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"dfs/internal/api/control"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/tasks"
)

const (
	rebuildPoll    = 250 * time.Millisecond
	rebuildTimeout = 30 * time.Second // without progress
)

// Config describes a scrub. All functions are required.
type Config struct {
	Fast bool // do not give way to writers
	// Ask sends control.ScrubReplica to the node.
	Ask func(control.ScrubRequest) (*control.Scrub, error)
	// Progress reports the position in a part of a replica, in bytes. A total of 0 is unknown.
	Progress func(activity string, done, total int64)
	// Stalled is called repeatedly while a rebuild has made no progress for 10 s.
	Stalled func(g ids.Group, reason string)
}

// Result is what a scrub has found.
type Result struct {
	Records  int64    // log records that were verified
	Repaired int64    // records and files
	Findings []string // a line for each rewritten file, rebuilt replica and remaining damage
	Damage   error    // of kind errs.Corrupt, about the first damage that remains; nil if none remains
}

type scrubber struct {
	Config
	Result
	groups []ids.Group // as of the latest response
}

// Run verifies each replica of a node. It fails only if the scrub could not be completed; damage is
// part of the Result.
func Run(ctx context.Context, c Config) (Result, error) {
	s := scrubber{Config: c}
	for g := ids.Group(0); ; {
		if err := s.scrubReplica(ctx, g); err != nil {
			return s.Result, err
		}
		next := slices.IndexFunc(s.groups, func(other ids.Group) bool { return other > g })
		if next < 0 {
			return s.Result, nil
		}
		g = s.groups[next]
	}
}

// scrubReplica verifies the node's replica of a group. If the node rebuilds the replica, scrubReplica
// waits and verifies the new replica. It does not wait for a second rebuild: a disk that damages each
// new copy would keep the command running for ever.
func (s *scrubber) scrubReplica(ctx context.Context, g ids.Group) error {
	rebuilt := false
	for {
		rebuild, err := s.verify(g)
		if err != nil || rebuild == nil {
			return err
		}
		unfinished := rebuild
		if !rebuilt {
			if unfinished, err = s.awaitRebuild(ctx, g, rebuild); err != nil {
				return err
			}
		}
		switch {
		case unfinished != nil && unfinished.Starting:
			err := errs.New(errs.Unavailable, "the replica of group %d has not started yet", g)
			return hint.Add(err, "see dfs status, and run dfs scrub again")
		case unfinished != nil:
			s.fail(unfinished.Hint, fmt.Sprintf("the replica of group %d is damaged", g), unfinished.Reason)
			return nil
		case !rebuild.Starting:
			s.Findings = append(s.Findings, fmt.Sprintf("rebuilt the replica of group %d: %s", g, rebuild.Reason))
			rebuilt = true
		}
	}
}

// verify goes through a replica from its start. If the node begins to replace the replica, verify
// returns that rebuild, and forgets the damage that it has seen in the old replica.
func (s *scrubber) verify(g ids.Group) (*control.Rebuild, error) {
	var damaged []string
	req := control.ScrubRequest{Group: g, Fast: s.Fast}
	for {
		r, err := s.ask(req)
		if err != nil {
			return nil, err
		}
		if r.Rebuild != nil {
			return r.Rebuild, nil
		}
		damaged = append(damaged, r.Damaged...)
		if r.Done {
			s.fail("start all nodes and try again; otherwise restore the files from history or a backup",
				"some corrupt data has no intact replica", damaged...)
			return nil, nil
		}
		if r.Part == req.Part && r.Next <= req.From {
			return nil, errs.New(errs.Invalid, "invalid response from the node")
		}
		req.Part = r.Part
		req.From = r.Next
		s.Progress(fmt.Sprintf("verifying group %d", g), int64(r.Next), int64(r.End))
	}
}

// ask sends one request, and adds the counts of the response to the Result.
func (s *scrubber) ask(req control.ScrubRequest) (*control.Scrub, error) {
	r, err := s.Ask(req)
	if err != nil {
		return nil, err
	}
	s.groups = r.Groups
	s.Repaired += r.Repaired
	for _, path := range r.Rewritten {
		s.Repaired++
		s.Findings = append(s.Findings, "rewrote "+path)
	}
	if !req.Again {
		s.Records += r.Records
	}
	return r, nil
}

// awaitRebuild waits for the rebuild of a replica. It returns nil once the rebuild has finished, and
// otherwise the last state of the rebuild.
func (s *scrubber) awaitRebuild(ctx context.Context, g ids.Group, last *control.Rebuild) (*control.Rebuild, error) {
	s.Progress(fmt.Sprintf("rebuilding group %d", g), 0, 0)
	for advanced := time.Now(); last != nil && !last.Stuck && time.Since(advanced) < rebuildTimeout; {
		if !tasks.Sleep(ctx, rebuildPoll) {
			return nil, ctx.Err()
		}
		r, err := s.ask(control.ScrubRequest{Group: g, Again: true})
		if err != nil {
			continue // the node restarts on a rebuilt root group
		}
		if r.Rebuild != nil && r.Rebuild.Progress != last.Progress {
			advanced = time.Now()
		}
		if r.Rebuild != nil && time.Since(advanced) > rebuildTimeout/3 {
			s.Stalled(g, r.Rebuild.Reason)
		}
		last = r.Rebuild
	}
	return last, nil
}

// fail records damage that remains, if there is any.
func (s *scrubber) fail(advice, summary string, damage ...string) {
	for _, d := range damage {
		s.Findings = append(s.Findings, "damaged: "+d)
		s.Damage = cmp.Or(s.Damage, hint.Add(errs.New(errs.Corrupt, "%s", summary), "%s", advice))
	}
}
