package service

import (
	"bufio"
	"context"
	"crypto/rand"
	"encoding/binary"
	"io"
	"os"
	"slices"
	"sync"
	"time"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/tasks"
	"dfs/internal/service/interpose"
	"dfs/internal/service/order"
	"dfs/internal/streams"
	"dfs/internal/streams/client"
	"dfs/internal/streams/session"
)

// trimDelay is how long the log of an epoch outlasts it, so that slower copies can finish it and
// answer their clients.
const trimDelay = 5 * time.Second

// origin returns where a new machine begins: at the last snapshot before a time, or else at the
// beginning of the stream. The snapshot up to which the stream is trimmed is always eligible.
func origin(
	ctx context.Context, s session.Session, id streams.ID, state *streams.State, before hlc.Timestamp,
) (streams.Position, order.Header, error) {
	for _, snapshot := range slices.Backward(state.Snapshots) {
		if snapshot.Time < before || snapshot.Time <= state.Start.Time {
			header, err := readHeader(client.ReadSnapshot(ctx, s, id, snapshot))
			return snapshot.Position, header, err
		}
	}
	return state.Start, order.Header{}, nil
}

// A snapshot is the length of its header (2 bytes, little-endian), the header, and the server's
// state.

func writeHeader(w io.Writer, h *order.Header) error {
	b := h.Encode()
	_, err := w.Write(append(binary.LittleEndian.AppendUint16(nil, uint16(len(b))), b...))
	return err
}

func readHeader(r io.Reader) (order.Header, error) {
	var size [2]byte
	if _, err := io.ReadFull(r, size[:]); err != nil {
		return order.Header{}, err
	}
	b := make([]byte, binary.LittleEndian.Uint16(size[:]))
	if _, err := io.ReadFull(r, b); err != nil {
		return order.Header{}, err
	}
	return order.DecodeHeader(b)
}

// pause closes the clients after their last replies (SV5), and stores the snapshot if that is this
// copy's duty.
func (t *term) pause() error {
	m := t.machine
	if err := t.answer(); err != nil {
		return err
	}
	t.front.finishUpTo(m.core.LastOpened())
	if t.stage < admitted || m.core.Header().Saver != t.session.Self() {
		return nil
	}
	t.saving.Store(true)
	defer t.saving.Store(false)
	outcome := order.Message{Kind: order.Resume, Ref: m.core.PausedAt().Version}
	rand.Read(outcome.Seed[:])
	var err error
	if outcome.Size, err = t.save(); err != nil {
		t.log.Warn("cannot store a snapshot; the service continues with its log", "error", err)
		outcome.Kind = order.Abort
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

	file, err := os.CreateTemp(t.dir.Name(), "snapshot")
	if err != nil {
		return 0, err
	}
	defer file.Close()
	os.Remove(file.Name())
	m, w := t.machine, bufio.NewWriterSize(file, client.ChunkBytes)
	at := m.core.PausedAt()
	if err = writeHeader(w, m.core.Header()); err == nil {
		err = m.server.Save(int64(at.Time), w)
	}
	m.stopServer()
	if err == nil {
		err = w.Flush()
	}
	if err != nil {
		return 0, err
	}
	size, err := file.Seek(0, io.SeekCurrent)
	if err == nil {
		err = t.try(ctx, io.NewSectionReader(file, 0, size)) // SV4
	}
	if err == nil {
		err = client.WriteSnapshot(ctx, nil, t.session, t.id, at, io.NewSectionReader(file, 0, size))
	}
	return size, err
}

// heartbeat keeps the other copies from aborting the pause. It calls lost if the cluster does not
// take one within Config.Timeout.
func (t *term) heartbeat(ctx context.Context, lost func()) {
	for s := newSender(t.session, t.id); tasks.Sleep(ctx, order.Heartbeat); {
		limited, cancel := context.WithTimeout(ctx, t.cfg.Timeout)
		_, err := s.send(limited, order.Message{Kind: order.Tick})
		if cancel(); err != nil {
			lost()
		}
	}
}

// try starts a server, from a snapshot unless that is nil, and stops it again.
func (c *copier) try(ctx context.Context, snapshot io.Reader) error {
	if snapshot != nil {
		if _, err := readHeader(snapshot); err != nil {
			return err
		}
	}
	cfg := c.serverConfig()
	cfg.Time, cfg.State, cfg.Log, cfg.Output = time.Now().UnixNano(), snapshot, nil, func(interpose.Output) {}
	server, err := interpose.Start(ctx, cfg)
	if err == nil {
		server.Close()
	}
	return err
}

// resume replaces the server by that of the new epoch.
func (t *term) resume() error {
	m := t.machine
	if m.stopServer(); t.stage == leaving {
		return errStopped
	}
	if err := t.restore(); err != nil {
		t.discard() // the core has moved on without a server
		return err
	}
	t.before, t.requested = hlc.Latest, false
	if epoch, at := m.core.Header().Epoch, m.core.PausedAt(); epoch > 1 {
		t.log.Info("started the server from a snapshot", "epoch", epoch)
		t.group.Go(func() { t.trim(at) })
	}
	return nil
}

func (t *term) restore() error {
	m := t.machine
	if m.core.Header().Epoch == 1 {
		return startFailure(m.startServer(t.alive, t.copier, nil))
	}
	state, err := t.session.State(t.ctx, t.id)
	if err != nil {
		return err
	}
	i := slices.IndexFunc(state.Snapshots, func(s streams.Snapshot) bool { return s.Position == m.core.PausedAt() })
	if i < 0 {
		return errs.New(errs.Stale, "the snapshot was trimmed")
	}
	r := client.ReadSnapshot(t.ctx, t.session, t.id, state.Snapshots[i])
	if _, err = readHeader(r); err == nil {
		err = startFailure(m.startServer(t.alive, t.copier, r))
	}
	if err != nil && r.Err() != nil {
		return r.Err()
	}
	return err
}

func startFailure(err error) error {
	if err != nil {
		return crash{error: err}
	}
	return nil
}

// trim discards what precedes a snapshot from which this copy has started. If it fails, another
// copy or the next epoch makes up for that.
func (t *term) trim(at streams.Position) {
	if !tasks.Sleep(t.ctx, trimDelay) {
		return
	}
	t.trimming.Lock()
	defer t.trimming.Unlock()
	for more := true; more; {
		result, err := t.submit(streams.Op{Code: streams.Trim, At: at})
		more = err == nil && result.More
	}
}
