package service

import (
	"context"
	"encoding/json"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/hlc"
	"dfs/internal/service/interpose"
	"dfs/internal/service/order"
	"dfs/internal/streams"
	"dfs/internal/streams/client"
	"dfs/internal/streams/session"

	"golang.org/x/sys/unix"
)

const specKind = "service"

// A spec is the specification of a service's stream: all that its copies must agree on (SV7).
type spec struct {
	Kind     string             `json:"kind"`
	Summary  string             `json:"summary"`
	Format   int                `json:"format"`
	Profile  string             `json:"profile"`
	Identity interpose.Identity `json:"identity"`
	Skip     []hlc.Timestamp    `json:"skip,omitempty"`
}

// decodeSpec fails with errs.Exists if the stream belongs to something else than a service.
func decodeSpec(name string, b []byte) (s spec, err error) {
	if json.Unmarshal(b, &s) != nil || s.Kind != specKind {
		return spec{}, hint.Add(errs.New(errs.Exists, "%s is the name of a replicated object, not of a service", name),
			"choose another --name")
	}
	return s, nil
}

// ownSpec returns the specification that this copy would create.
func (c *copier) ownSpec() spec {
	// Arguments may be passwords, and dfs status prints the summary.
	return spec{
		Kind: specKind, Summary: filepath.Base(c.cfg.Command[0]), Format: order.Format, Profile: c.program.Profile,
		Identity: c.program.Identity,
	}
}

// readSpec returns the state of the stream and its specification, which this copy must match.
func (c *copier) readSpec(ctx context.Context, s session.Session) (streams.State, spec, error) {
	state, stored, err := readService(ctx, s, c.id)
	if err == nil {
		err = c.compare(stored)
	}
	return state, stored, err
}

func readService(ctx context.Context, s session.Session, id streams.ID) (streams.State, spec, error) {
	state, err := s.State(ctx, id)
	if err != nil {
		return state, spec{}, err
	}
	stored, err := decodeSpec(id.Name, state.Spec)
	return state, stored, err
}

func (c *copier) compare(stored spec) error {
	if stored.Format != order.Format {
		return hint.Add(errs.New(errs.NotSupported, "service %s has format %d, but this version of dfs has format %d",
			c.id.Name, stored.Format, order.Format), "use the version of dfs that created the service")
	}
	if diff := c.program.Identity.Diff(stored.Identity); diff != "" {
		return hint.Add(errs.New(errs.Exists, "this copy differs from service %s: %s", c.id.Name, diff),
			"run the same binary with the same arguments; to change them, stop all copies and start one with --replace")
	}
	return nil
}

// establish creates the service, or changes it as Config.Replace and Config.Skip ask.
func (c *copier) establish(ctx context.Context, s session.Session) error {
	state, stored, err := readService(ctx, s, c.id)
	want, exists := c.ownSpec(), err == nil
	if !exists && !errors.Is(err, errs.NotFound) {
		return c.withLossHint(err)
	}
	want.Skip = slices.Compact(slices.Sorted(slices.Values(slices.Concat(stored.Skip, c.cfg.Skip))))
	if exists {
		err := c.compare(stored)
		if err == nil && len(want.Skip) == len(stored.Skip) {
			return nil
		}
		if errors.Is(err, errs.Exists) && c.cfg.Replace {
			err = c.checkReplace(ctx, s, &state, stored)
		}
		if err != nil {
			return err
		}
	}
	text, _ := json.Marshal(want)
	if len(text) > streams.MaxSpec {
		return hint.Add(errs.New(errs.TooLarge, "the server's arguments exceed %d bytes", streams.MaxSpec),
			"move some of them to a configuration file")
	}
	op := &streams.Op{Code: streams.Create, Stream: c.id, Spec: text, Replace: exists}
	result, err := client.Submit(ctx, nil, s, op, nil)
	switch {
	case err == nil && !exists: // a copy could not tell a creation that a crash has lost from a deletion
		_, err = s.Head(ctx, c.id, result.Time)
	case errors.Is(err, errs.Exists): // another copy was faster
		_, _, err = c.readSpec(ctx, s)
	case errors.Is(err, errs.Busy) && exists:
		return stillRunning(c.id.Name)
	case errors.Is(err, errs.Busy):
		return hint.Add(errs.New(errs.Busy, "the deletion of service %s is unfinished", c.id.Name),
			"dfs replicate --data %s --name %s --delete", hint.Quote(c.cfg.Data), c.id.Name)
	}
	return err
}

// withLossHint adds the command that clears errs.Lost to an error of that kind.
func (c *copier) withLossHint(err error) error {
	if !errors.Is(err, errs.Lost) {
		return err
	}
	return hint.Add(err, "dfs replicate --data %s --name %s --delete", hint.Quote(c.cfg.Data), c.id.Name)
}

func stillRunning(name string) error {
	return hint.Add(errs.New(errs.Busy, "service %s still has running copies", name),
		"stop them first; dfs status lists them")
}

// checkReplace fails if the new command could not continue where the old one has stopped (SV7).
func (c *copier) checkReplace(ctx context.Context, s session.Session, state *streams.State, stored spec) error {
	switch {
	case len(state.Members) > 0:
		return stillRunning(c.id.Name)
	case stored.Profile != c.program.Profile:
		return hint.Add(errs.New(errs.Exists, "service %s is a %s server, and cannot become a %s server",
			c.id.Name, stored.Profile, c.program.Profile), "choose another --name, or remove the service with --delete")
	}
	if n := len(state.Snapshots); n > 0 {
		if err := c.try(ctx, client.ReadSnapshot(ctx, s, c.id, state.Snapshots[n-1])); err != nil {
			return errs.Wrap(errs.KindOf(err), err, "the new command cannot load the snapshot of service %s", c.id.Name)
		}
	}
	if c.cfg.Force {
		return nil
	}
	dirty, err := c.hasInput(ctx, s, state)
	if err != nil || !dirty {
		return err
	}
	next := "add --force to replay it anyway"
	if c.program.CanSave() {
		next = "start one copy with the old command and stop it with SIGTERM, which stores a snapshot; or " + next
	}
	err = errs.New(errs.Exists,
		"service %s has input that is in no snapshot, and the new command might execute it differently", c.id.Name)
	return hint.Add(err, "%s", next)
}

// hasInput reports whether a rebuild would replay any input of clients.
func (c *copier) hasInput(ctx context.Context, s session.Session, state *streams.State) (bool, error) {
	at, header, err := origin(ctx, s, c.id, state, hlc.Latest)
	if err != nil {
		return false, err
	}
	var steps interpose.Batch
	core := order.New(order.Config{Saves: c.program.CanSave()}, &steps, at, header)
	for core.Position().Version < state.Head.Version {
		entries, err := s.Read(ctx, c.id, core.Position(), true)
		if err != nil {
			return false, err
		}
		for i := range entries {
			if core.Apply(&entries[i]) == order.Aborted || core.Dirty() {
				return true, nil
			}
		}
		steps.Reset()
	}
	return core.Paused() && header.Epoch > 0, nil // an unfinished pause will be aborted
}

// Delete removes a service and its data from the cluster, and its directory from a node's data
// directory. It fails with errs.NotFound if there is no such service, and with errs.Busy while a
// copy is running.
func Delete(ctx context.Context, dial session.Dialer, data, name string) error {
	id := streams.ID{Name: name}
	c := client.New(client.Config{Dial: dial})
	defer c.Close()
	state, missing := c.State(ctx, id)
	last := 0
	if errors.Is(missing, errs.Lost) { // the name may have been that of an object
		last = streams.MaxShard
	} else if missing == nil {
		if _, err := decodeSpec(name, state.Spec); err != nil {
			return err
		}
	} else if !errors.Is(missing, errs.NotFound) {
		return missing
	}
	// A stream that is missing may be one whose deletion was interrupted.
	switch err := c.DeleteAll(ctx, name, last); {
	case errors.Is(err, errs.Busy):
		return stillRunning(name)
	case err != nil:
		return err
	}
	if dir, err := lockDir(data, name); err == nil {
		os.RemoveAll(dir.Name())
		dir.Close()
	}
	if errors.Is(missing, errs.NotFound) {
		return hint.Add(errs.New(errs.NotFound, "there is no service %s", name),
			"dfs status --data %s", hint.Quote(data))
	}
	return nil
}

// lockDir creates a copy's directory, and locks it until the result is closed.
func lockDir(data, name string) (*os.File, error) {
	path, err := filepath.Abs(filepath.Join(data, "services", name))
	if err == nil {
		err = os.MkdirAll(path, 0o700)
	}
	var dir *os.File
	if err == nil {
		dir, err = os.Open(path)
	}
	if err != nil {
		return nil, hint.Add(errs.Wrap(errs.IO, err, "create the directory of service %s", name),
			"run as the node's user, and check that this user owns %s", filepath.Join(data, "services"))
	}
	if err := unix.Flock(int(dir.Fd()), unix.LOCK_EX|unix.LOCK_NB); err != nil {
		dir.Close()
		err := errs.New(errs.Busy, "a copy of service %s is already running on the node in %s", name, data)
		return nil, hint.Add(err, "run one copy beside each node, or choose another --name")
	}
	return dir, nil
}

// info is what a copy tells the others and dfs status about itself.
type info struct {
	Status string `json:"status"`
	PID    int    `json:"pid"`
}

func encodeInfo(status ...string) []byte {
	b, _ := json.Marshal(info{Status: strings.Join(status, ", "), PID: os.Getpid()})
	return b
}
