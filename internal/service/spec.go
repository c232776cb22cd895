package service

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"os"
	"path/filepath"
	"slices"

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
	Command  []string           `json:"command"` // for Export
	Origin   origin             `json:"origin,omitempty"`
	Skip     []hlc.Timestamp    `json:"skip,omitempty"`
}

// An origin says where the first data of a service came from. It is empty if there was none.
type origin string

const importing, imported origin = "importing", "imported"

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
		Identity: c.program.Identity, Command: c.cfg.Command,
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
	if stored.Origin == importing {
		return hint.Add(errs.New(errs.Busy, "the import into service %s is unfinished", c.id.Name),
			"wait for it, or repeat it if it was interrupted")
	}
	if diff := c.program.Identity.Diff(stored.Identity); diff != "" && !c.converting {
		return hint.Add(errs.New(errs.Exists, "this copy differs from service %s: %s", c.id.Name, diff),
			"run the same binary with the same arguments; to change them, stop all copies and start one with --replace")
	}
	return nil
}

// establish creates the service, or changes it as Config.Replace and Config.Skip ask.
func (c *copier) establish(ctx context.Context, s session.Session) error {
	state, stored, err := readService(ctx, s, c.id)
	want := c.ownSpec()
	exists := err == nil
	if !exists && !errors.Is(err, errs.NotFound) {
		return c.withLossHint(err)
	}
	if err := c.checkExistingData(exists, stored); err != nil {
		return err
	}
	want.Origin = stored.Origin
	want.Skip = slices.Compact(slices.Sorted(slices.Values(slices.Concat(stored.Skip, c.cfg.Skip))))
	if exists {
		err := c.compare(stored)
		if err == nil && len(want.Skip) == len(stored.Skip) {
			return nil
		}
		if errors.Is(err, errs.Exists) && c.cfg.Replace {
			err = c.checkReplace(ctx, s, &state, stored)
		}
		if err == errCheckpoint && len(want.Skip) > len(stored.Skip) { // the old server must skip them too
			stored.Skip = want.Skip
			err = cmp.Or(c.writeSpec(ctx, s, stored, true), err)
		}
		if err != nil {
			return err
		}
	}
	return c.writeSpec(ctx, s, want, exists)
}

// checkExistingData keeps a service from silently leaving behind the data of the server that it replaces.
func (c *copier) checkExistingData(exists bool, stored spec) error {
	switch path := c.program.ExistingData(); {
	case path == "" || stored.Origin != "":
	case exists:
		c.log.Warn("the service does not use the data that the server's configuration names", "path", path)
	default:
		err := errs.New(errs.Exists, "the server's configuration names data in %s, but a new service starts empty", path)
		return hint.Add(err,
			"to keep the data, create the service with --import; else move it away, or give the server another --dir")
	}
	return nil
}

// writeSpec creates the stream, or replaces its specification.
func (c *copier) writeSpec(ctx context.Context, s session.Session, want spec, exists bool) error {
	text, _ := json.Marshal(want)
	if len(text) > streams.MaxSpec {
		return hint.Add(errs.New(errs.TooLarge, "the server's arguments exceed %d bytes", streams.MaxSpec),
			"move some of them to a configuration file")
	}
	op := &streams.Op{Code: streams.Create, Stream: c.id, Spec: text, Replace: exists}
	result, err := client.Submit(ctx, nil, s, op, nil)
	switch {
	case err == nil: // a copy could not tell a creation that a crash has lost from a deletion
		_, err = s.Head(ctx, c.id, result.Time)
	case errors.Is(err, errs.Exists): // another copy was faster
		_, _, err = c.readSpec(ctx, s)
	case errors.Is(err, errs.Busy) && exists:
		return stillRunning(c.id.Name)
	case errors.Is(err, errs.Busy):
		return hint.Add(errs.New(errs.Busy, "the deletion of service %s is unfinished", c.id.Name),
			"%s", c.command("--delete"))
	}
	return err
}

// withLossHint adds the command that clears errs.Lost to an error of that kind.
func (c *copier) withLossHint(err error) error {
	if !errors.Is(err, errs.Lost) {
		return err
	}
	return hint.Add(err, "%s", c.command("--delete"))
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
			c.id.Name, stored.Profile, c.program.Profile), "choose another --name")
	}
	base, dirty, err := c.findBase(ctx, s, state)
	if err != nil {
		return err
	}
	if base.header.Running {
		return errCheckpoint
	}
	if base.Chunks > 0 {
		if err := c.load(ctx, s, base.Snapshot, func(state string) error { return c.try(ctx, state) }); err != nil {
			return errs.Wrap(errs.KindOf(err), err, "the new command cannot load the snapshot of service %s", c.id.Name)
		}
	}
	if c.cfg.Force || !dirty {
		return nil
	}
	next := "add --force to replay it anyway"
	if c.program.CanSave() {
		next = "start one copy with the old command and stop it with SIGTERM, which stores a snapshot; or " + next
	}
	err = errs.New(errs.Exists,
		"service %s has input that is in no snapshot, and the new command might execute it differently", c.id.Name)
	return hint.Add(err, "%s", next)
}

// findBase returns the snapshot from which a rebuild would succeed, and reports whether that would
// replay any input of clients.
func (c *copier) findBase(ctx context.Context, s session.Session, state *streams.State) (base, bool, error) {
	for {
		b, err := lastBase(ctx, s, c.id, state, c.before)
		if err != nil || b.header.Running {
			return b, true, err
		}
		var steps interpose.Batch
		core := order.New(order.Config{Saves: c.program.CanSave()}, &steps, b.Position, b.header)
		for core.Position().Version < state.Head.Version && !core.Dirty() {
			entries, err := s.Read(ctx, c.id, core.Position(), true)
			if err != nil {
				return b, false, err
			}
			for i := range entries {
				core.Apply(&entries[i])
			}
			steps.Clear()
		}
		if b.header.Epoch == 0 || core.Header().Epoch > b.header.Epoch {
			return b, core.Dirty(), nil
		}
		if b.Time <= state.Start.Time {
			return b, true, nil
		}
		c.before = b.Time // its pause was aborted, or will be
	}
}

// errCheckpoint means that the command cannot be replaced before convert has run.
var errCheckpoint = errors.New("the last snapshot is a checkpoint")

// convert begins a new epoch if the last snapshot is a checkpoint, which only the old server can
// continue. The checkpoint contains that server, so it need not be installed any more. It replays
// the log and saves its data, and the new command must be able to load these.
func (c *copier) convert(ctx, alive context.Context, node *client.Client) error {
	c.converting = true
	c.goal = (*term).leave
	defer func() {
		c.converting = false
		c.goal = nil
		c.before = hlc.Latest
	}()
	return c.runTerms(ctx, alive, node)
}

// Delete removes a service and its data from the cluster, and its directory from a node's data
// directory. It fails with errs.NotFound if there is no such service, and with errs.Busy while a
// copy is running.
func Delete(ctx context.Context, dial session.Dialer, data, name string) error {
	c := client.New(client.Config{Dial: dial})
	defer c.Close()
	var missing error
	plan := func(state streams.State, err error) ([]*streams.Op, error) {
		missing = err
		if errors.Is(missing, errs.Lost) { // the name may have been that of an object
			return client.Deletions(name, streams.MaxShard), nil
		}
		if missing == nil {
			if _, err := decodeSpec(name, state.Spec); err != nil {
				return nil, err
			}
		}
		return client.Deletions(name, 0), nil // a stream that is missing may be one whose deletion was interrupted
	}
	switch err := c.DeleteAll(ctx, name, plan); {
	case errors.Is(err, errs.Busy):
		return stillRunning(name)
	case err != nil:
		return err
	}
	if dir, err := lockDir(data, name, ""); err == nil {
		os.RemoveAll(dir.Name())
		dir.Close()
	}
	if errors.Is(missing, errs.NotFound) {
		return explainMissing(missing, data, name)
	}
	return nil
}

// explainMissing replaces errs.NotFound by an error for people.
func explainMissing(err error, data, name string) error {
	if !errors.Is(err, errs.NotFound) {
		return err
	}
	return hint.Add(errs.New(errs.NotFound, "there is no service %s", name), "dfs status --data %s", hint.Quote(data))
}

// lockDir creates a copy's directory, and locks it until the result is closed. A task, such as an
// export, has a directory inside that.
func lockDir(data, name, task string) (*os.File, error) {
	path, err := filepath.Abs(filepath.Join(data, "services", name, task))
	if err == nil {
		err = os.MkdirAll(path, 0o700)
	}
	var owner unix.Stat_t
	if task != "" && unix.Stat(data, &owner) == nil { // if root runs the task, copies must still get in
		for _, parent := range []string{filepath.Dir(path), filepath.Join(data, "services")} {
			os.Lchown(parent, int(owner.Uid), int(owner.Gid))
		}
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
		if task != "" {
			return nil, errs.New(errs.Busy, "another %s of service %s is running on the node in %s", task, name, data)
		}
		err := errs.New(errs.Busy, "a copy of service %s is already running on the node in %s", name, data)
		return nil, hint.Add(err, "run one copy beside each node, or choose another --name")
	}
	return dir, nil
}
