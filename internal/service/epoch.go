package service

import (
	"context"
	"crypto/rand"
	"fmt"
	"os"
	"slices"
	"sync"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/tasks"
	"dfs/internal/service/order"
	"dfs/internal/streams"
	"dfs/internal/streams/session"
)

// pause closes the clients after their last replies (SV5), and stores the snapshot if that is this
// copy's duty.
func (t *term) pause() error {
	m := t.machine
	t.stopCheckpoint()
	if err := t.answer(); err != nil {
		return err
	}
	t.front.finishUpTo(m.core.LastOpened())
	if t.stage < admitted || m.core.Header().Saver != t.session.Self() {
		return nil
	}
	t.saving.Store(true)
	defer t.saving.Store(false)
	outcome := order.Message{Kind: order.Resume, Ref: m.core.PausedAt().Version, Restart: t.stage != leaving}
	rand.Read(outcome.Seed[:])
	var err error
	if outcome.Size, err = t.save(); err != nil {
		outcome.Kind = order.Abort
		if t.converting {
			t.propose(outcome)
			return errs.Wrap(errs.IO, err, "cannot carry the data of service %s over to the new command", t.id.Name)
		}
		t.log.Warn("cannot store a snapshot; the service continues with its log", "error", err)
	}
	return t.propose(outcome)
}

// save stores the server's state as the snapshot of the current pause, and returns its size. It
// stops the server, which saving has made different from the others.
func (t *term) save() (int64, error) {
	ctx, cancel := context.WithCancel(t.ctx)
	var group sync.WaitGroup
	defer group.Wait()
	defer cancel()
	group.Go(func() { t.heartbeat(ctx, cancel) })

	m := t.machine
	state := t.path(storeDir)
	defer os.RemoveAll(state)
	m.stopDigest()
	at := m.core.PausedAt()
	err := m.server.Save(int64(at.Time), state)
	m.stopServer()
	if err == nil {
		err = t.try(ctx, state) // SV4
	}
	if err == nil {
		err = t.store(ctx, t.session, at, m.core.Header().Encode(), state)
	}
	return treeSize(state), err
}

// heartbeat keeps the other copies from aborting the pause. It calls lost if the cluster does not
// take one within Config.Timeout.
func (t *term) heartbeat(ctx context.Context, lost func()) {
	for s := newSender(t.session, t.id); tasks.Sleep(ctx, order.Heartbeat); {
		limited, cancel := context.WithTimeout(ctx, t.cfg.Timeout)
		_, err := s.send(limited, order.Message{Kind: order.Tick})
		cancel()
		if err != nil {
			lost()
		}
	}
}

// resume replaces the server by that of the new epoch.
func (t *term) resume() error {
	m := t.machine
	m.stopServer()
	if t.stage == leaving {
		return errStopped
	}
	if err := t.restore(); err != nil {
		t.discard() // the core has moved on without a server
		return err
	}
	t.noteSnapshot()
	if at := m.core.PausedAt(); at.Version > 0 {
		t.log.Info("started the server from a snapshot", "epoch", m.core.Header().Epoch)
		t.group.Go(func() { t.trim(at) })
	}
	return nil
}

func (t *term) restore() error {
	m := t.machine
	if m.core.PausedAt().Version == 0 {
		return m.startServer(t.alive, t.copier, "")
	}
	state, err := t.session.State(t.ctx, t.id)
	if err != nil {
		return err
	}
	i := slices.IndexFunc(state.Snapshots, func(s streams.Snapshot) bool { return s.Position == m.core.PausedAt() })
	if i < 0 {
		return errs.New(errs.Stale, "the snapshot was trimmed")
	}
	return t.startFrom(m, state.Snapshots[i])
}

// Restart has all copies of a service restart their servers from its data, which closes all
// connections. It returns when the new epoch has begun. It fails with errs.NotFound if there is no
// such service, with errs.NotSupported if its server has no profile, and with errs.IO if no copy is
// serving or the data cannot be saved. The service then continues as it was.
func Restart(ctx context.Context, dial session.Dialer, data, name string) error {
	s, err := dial(ctx, nil)
	if err != nil {
		return err
	}
	defer s.Close()
	id := streams.ID{Name: name}
	state, stored, err := readService(ctx, s, id)
	if err != nil {
		return explainMissing(err, data, name)
	}
	failed := func(why string) error {
		err := errs.New(errs.IO, "service %s was not restarted: %s", name, why)
		return hint.Add(err, "dfs status --data %s", hint.Quote(data))
	}
	if stored.Profile == "generic" {
		return errs.New(errs.NotSupported, "dfs cannot save the data of %s, and so cannot restart it", stored.Summary)
	} else if len(state.Members.Ready()) == 0 {
		return failed("no copy is serving")
	}
	at, err := newSender(s, id).send(ctx, order.Message{Kind: order.Request, Restart: true})
	var saver *streams.MemberID
	for err == nil {
		var entries []streams.Entry
		entries, err = s.Read(ctx, id, at, true)
		for i := range entries {
			e := &entries[i]
			at = e.Position
			ready := e.Members.Ready()
			switch m, _ := order.DecodeEntry(e); {
			case m.Kind == order.Mark && saver == nil:
				saver = &m.From
			case m.Kind == order.Resume:
				return nil
			case m.Kind == order.Abort && saver != nil:
				return failed(fmt.Sprintf("the copy on node %d could not save its data, and has logged why", saver.Node))
			case e.IsView() && (len(ready) == 0 || saver != nil && !slices.Contains(ready, *saver)):
				return failed("the copy that was to save its data has stopped")
			}
		}
	}
	return err
}
