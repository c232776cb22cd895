package service

import (
	"bufio"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"io"
	"os"
	"path/filepath"
	"time"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/service/interpose"
	"dfs/internal/service/order"
	"dfs/internal/streams"
	"dfs/internal/streams/client"
	"dfs/internal/streams/session"
)

// An export is an archive of the server's data in the server's own formats, and of a manifest.
const manifestFile, exportFormat = "dfs-export.json", 1

type manifest struct {
	Format int       `json:"format"`
	Time   time.Time `json:"time"` // of the data
	interpose.Release
}

// Export writes the data of a service to w, with every request that was acknowledged before the call.
// It rebuilds a server of its own from the stream, so the copies need not run, and do not pause if
// they do. cfg.Command may be empty, which means the command with which the service was created.
//
// It fails with errs.NotFound if there is no such service, and with errs.NotSupported if its server has
// no profile.
func Export(ctx context.Context, cfg Config, w io.Writer) error {
	node := client.New(client.Config{Dial: cfg.Dial})
	defer node.Close()
	c := newCopier(ctx, cfg)
	var stored spec
	err := node.Do(ctx, func(s session.Session) (err error) {
		_, stored, err = readService(ctx, s, c.id)
		return err
	})
	if err != nil {
		return explainMissing(err, cfg.Data, cfg.Name)
	}
	if len(cfg.Command) == 0 {
		c.cfg.Command = stored.Command
	}
	if err = c.prepareTask("export"); err == nil {
		defer c.endTask()
		err = c.compare(stored)
	}
	if err != nil && len(cfg.Command) == 0 && errs.KindOf(err) != errs.Busy && errs.KindOf(err) != errs.NotSupported {
		return hint.Add(err, "give the server's command after --, as for a copy, and run it in the same directory")
	} else if err != nil {
		return err
	}

	state := c.path(storeDir)
	m := manifest{Format: exportFormat, Release: c.program.Release()}
	c.goal = func(t *term) error {
		core := t.machine.core
		if core.Header().Epoch == 0 {
			return hint.Add(errs.New(errs.IO, "service %s has never run", cfg.Name), "start a copy first")
		} else if t.machine.server == nil {
			return nil // until the pause ends
		}
		m.Time = time.Unix(0, int64(core.Position().Time)).UTC()
		if err := t.machine.server.Save(m.Time.UnixNano(), state); err != nil {
			return errs.Wrap(errs.IO, err, "export service %s", cfg.Name)
		}
		return errStopped
	}
	if err := cmp.Or(c.runTerms(ctx, ctx, node), context.Cause(ctx)); err != nil {
		return err
	}
	text, _ := json.MarshalIndent(m, "", "\t")
	if err := os.WriteFile(filepath.Join(state, manifestFile), append(text, '\n'), 0o600); err != nil {
		return err
	}
	return writeArchive(w, state)
}

// prepareTask is prepare for an export or an import. The caller must call endTask.
func (c *copier) prepareTask(task string) error {
	if err := c.prepare(task); err != nil {
		return err
	}
	if !c.program.CanSave() {
		c.endTask()
		return hint.Add(errs.New(errs.NotSupported, "dfs cannot %s the data of %s", task, c.cfg.Command[0]),
			"use the server's own tools, as a client of the service")
	}
	return nil
}

func (c *copier) endTask() {
	os.RemoveAll(c.dir.Name())
	c.dir.Close()
}

// Import creates a service with the data at a path: an export, or a dump in the server's own format
// (see interpose.Program.Convert). It fails with errs.Exists if the service exists, and with
// errs.Invalid if the server cannot load all of the data. It changes nothing then. If it is
// interrupted, no copy starts until it has been repeated (SV9).
func Import(ctx context.Context, cfg Config, path string) error {
	c := newCopier(ctx, cfg)
	c.keepAll = !cfg.Force
	if err := c.prepareTask("import"); err != nil {
		return err
	}
	defer c.endTask()
	s, err := cfg.Dial(ctx, nil)
	if err != nil {
		return err
	}
	defer s.Close()
	if _, err := c.checkImport(ctx, s, 0); err != nil {
		return err
	}
	if err = c.unpack(path, c.path(loadDir)); err == nil {
		err = c.resave(ctx, c.path(loadDir), time.Now().UnixNano())
	}
	if err == nil {
		err = c.try(ctx, c.path(savedDir)) // SV4
	}
	if err != nil {
		return errs.Wrap(errs.Invalid, err, "cannot import %s", path)
	}
	return c.create(ctx, s, c.path(savedDir))
}

// checkImport fails if the service has data, or more than so many members. It reports whether an
// interrupted import has left a stream.
func (c *copier) checkImport(ctx context.Context, s session.Session, members int) (exists bool, err error) {
	state, stored, err := readService(ctx, s, c.id)
	switch {
	case errors.Is(err, errs.NotFound):
		return false, nil
	case err != nil:
		return false, c.withLossHint(err)
	case stored.Origin != importing:
		err := errs.New(errs.Exists, "service %s exists, and an import would replace its data", c.id.Name)
		return true, hint.Add(err, "choose another --name")
	case len(state.Members) > members:
		return true, errs.New(errs.Busy, "another import into service %s is running", c.id.Name)
	}
	return true, nil
}

// unpack fills the directory of a saved state from an export or a dump.
func (c *copier) unpack(path, state string) error {
	f, err := os.Open(path)
	if err != nil {
		return errors.Unwrap(err) // the caller names the path
	}
	defer f.Close()
	r := bufio.NewReader(f)
	if magic, _ := r.Peek(len(archiveMagic)); string(magic) != archiveMagic {
		if info, err := f.Stat(); err == nil && !info.IsDir() && !info.Mode().IsRegular() {
			return errors.New("it is not an export, and only those can be read from a pipe")
		}
		if err := c.checkRelease(c.program.ReleaseOf(path)); err != nil {
			return err
		}
		return c.program.Convert(path, state)
	}
	var fileErr *os.PathError
	if err := readArchive(r, state); errors.As(err, &fileErr) {
		return err
	} else if err != nil {
		return errs.Wrap(errs.Invalid, err, "the export is truncated or damaged")
	}
	text, _ := os.ReadFile(filepath.Join(state, manifestFile))
	var m manifest
	if json.Unmarshal(text, &m) != nil || interpose.IsCheckpoint(state) {
		return errors.New("the archive is not an export of dfs replicate")
	} else if m.Format != exportFormat {
		return errs.New(errs.NotSupported, "the export has format %d, but this version of dfs reads format %d",
			m.Format, exportFormat)
	}
	return c.checkRelease(m.Release)
}

// checkRelease fails if the program may misread the data of a release.
func (c *copier) checkRelease(from interpose.Release) error {
	own := c.program.Release()
	err := errs.New(errs.Invalid, "the data is from %s %s, and the command runs %s %s",
		from.Server, from.Version, own.Server, own.Version)
	switch {
	case from.Profile != own.Profile || from.Server == own.Server && from.Compare(own) > 0:
		return hint.Add(err, "use %s %s or later", from.Server, from.Version)
	case (from.Server != own.Server || from.Compare(own) != 0) && !c.cfg.Force:
		return hint.Add(err, "if the server's documentation allows this upgrade, add --force")
	}
	return nil
}

// create creates a service from a saved state. The specification keeps copies away until the
// snapshot is complete.
func (c *copier) create(ctx context.Context, s session.Session, state string) error {
	want := c.ownSpec()
	want.Origin = importing
	exists, err := c.checkImport(ctx, s, 0)
	if err == nil && !exists {
		err = c.writeSpec(ctx, s, want, false)
	}
	if err != nil {
		return err
	}
	member := streams.Op{Code: streams.Join, Stream: c.id, Member: s.Self(), Info: c.describe("importing")}
	joined, err := client.Submit(ctx, nil, s, &member, nil)
	if err == nil {
		_, err = c.checkImport(ctx, s, 1) // the specification cannot change while there is a member
	}
	if err == nil {
		err = c.store(ctx, s, joined.Position, new(order.Header).Encode(), state)
	}
	member.Code = streams.Leave
	if err == nil {
		_, err = client.Submit(ctx, nil, s, &member, nil)
	}
	want.Origin = imported
	if err == nil {
		err = c.writeSpec(ctx, s, want, true)
	}
	return err
}
