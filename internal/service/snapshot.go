package service

import (
	"cmp"
	"context"
	"encoding/binary"
	"io"
	"os"
	"slices"
	"time"

	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/tasks"
	"dfs/internal/service/interpose"
	"dfs/internal/service/order"
	"dfs/internal/streams"
	"dfs/internal/streams/client"
	"dfs/internal/streams/session"
)

// A snapshot is the length of its header (4 bytes, little-endian), the header, and an archive of the
// directory that the server has saved.

// trimDelay is how long the log outlasts the snapshot that replaces it, so that slower copies can
// finish it and answer their clients.
const trimDelay = 5 * time.Second

// A base is where a new machine begins. At the beginning of the stream, it has no sections.
type base struct {
	streams.Snapshot
	header order.Header
}

// lastBase returns the last snapshot before a time, or else the beginning of the stream. The snapshot
// up to which the stream is trimmed is always eligible.
func lastBase(
	ctx context.Context, s session.Session, id streams.ID, state *streams.State, before hlc.Timestamp,
) (base, error) {
	for _, snapshot := range slices.Backward(state.Snapshots) {
		if snapshot.Time < before || snapshot.Time <= state.Start.Time {
			header, err := readHeader(client.ReadSnapshot(ctx, s, id, snapshot))
			return base{snapshot, header}, err
		}
	}
	return base{Snapshot: streams.Snapshot{Position: state.Start}}, nil
}

func readHeader(r io.Reader) (order.Header, error) {
	var size uint32
	if err := binary.Read(r, binary.LittleEndian, &size); err != nil {
		return order.Header{}, err
	}
	b, err := io.ReadAll(io.LimitReader(r, int64(size)))
	if err != nil {
		return order.Header{}, err
	}
	return order.DecodeHeader(b)
}

// store writes a directory to the stream, as the snapshot at a position.
func (c *copier) store(ctx context.Context, s session.Session, at streams.Position, header []byte, dir string) error {
	r, w := io.Pipe()
	packing := startJob(ctx, func(context.Context) error {
		_, err := w.Write(append(binary.LittleEndian.AppendUint32(nil, uint32(len(header))), header...))
		if err == nil {
			err = writeArchive(w, dir)
		}
		if err != nil { // wrapped, so that io.ErrUnexpectedEOF does not pass for the end
			err = &os.PathError{Op: "pack", Path: dir, Err: err}
		}
		return w.CloseWithError(err)
	})
	defer packing.stop()
	defer r.Close()
	return client.WriteSnapshot(ctx, nil, s, c.id, at, r)
}

// load calls use with a directory that has the contents of a snapshot.
func (c *copier) load(
	ctx context.Context, s session.Session, snapshot streams.Snapshot, use func(state string) error,
) error {
	dir := c.path(loadDir)
	r := client.ReadSnapshot(ctx, s, c.id, snapshot)
	defer os.RemoveAll(dir)
	_, err := readHeader(r)
	if err == nil {
		err = readArchive(r, dir)
	}
	if err != nil {
		return cmp.Or[error](r.Err(), crash{error: err}) // such as a full disk
	}
	return use(dir)
}

// startFrom starts the server of a machine from a snapshot.
func (t *term) startFrom(m *machine, snapshot streams.Snapshot) error {
	return t.load(t.ctx, t.session, snapshot, func(dir string) error { return m.startServer(t.alive, t.copier, dir) })
}

// startTrial starts a server without clients, from a directory unless that is "".
func (c *copier) startTrial(ctx context.Context, state string) (*interpose.Server, error) {
	server, err := interpose.Start(ctx, interpose.Config{
		Program: c.program, Dir: c.path(trialDir), Time: time.Now().UnixNano(), State: state,
		Timeout: c.cfg.StepTimeout, KeepAll: c.keepAll,
	})
	if err == nil {
		interpose.Sacrifice(server.Pid())
	}
	return server, err
}

// try starts a server and stops it again.
func (c *copier) try(ctx context.Context, state string) error {
	defer os.RemoveAll(c.path(trialDir))
	server, err := c.startTrial(ctx, state)
	if err == nil {
		server.Close()
	}
	return err
}

// resave starts a server from a directory, and has it save its data in savedDir.
func (c *copier) resave(ctx context.Context, state string, now int64) error {
	defer os.RemoveAll(c.path(trialDir))
	server, err := c.startTrial(ctx, state)
	if err != nil {
		return err
	}
	defer context.AfterFunc(ctx, func() { server.Close() })()
	return server.Save(now, c.path(savedDir))
}

// noteSnapshot forgets the failures that a new snapshot has made up for.
func (t *term) noteSnapshot() {
	t.before = hlc.Latest
	t.restated = t.restated || t.unsaved
	t.unsaved = false
}

// trim discards what precedes a snapshot. If it fails, another copy or the next snapshot makes up for
// that.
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
