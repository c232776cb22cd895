package main

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"log"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/go-zookeeper/zk"

	"dfs/examples/calvin/ledger"
)

const (
	maxZnode    = 512 << 10 // bytes after which no batch is added; ZooKeeper's limit is 1 MiB
	mergeWindow = 2         // creates in flight if batches are merged
	readWindow  = 256       // reads in flight
)

// A sequencer orders batches as the sequential children of one znode. It does not survive the loss
// of its server, which spares it the cost of detecting duplicates.
//
// A child has the number of the replica that created it (1 byte), that replica's number for the
// child (8 bytes), and one or more batches, each after its length (4 bytes).
type sequencer struct {
	// ZooKeeper answers the requests of a session in order, so reads have a session of their own.
	writer, reader *zk.Conn
	parent         string
	replica        byte
	merge          bool // concurrent batches share a child, as they share a log record in dfs

	ctx  context.Context // ends with the first error
	fail context.CancelCauseFunc

	mu       sync.Mutex
	queue    []*znode          // not yet sent
	inFlight int               // creates
	serial   uint64            // of the last znode
	pending  map[uint64]*znode // by serial, until it is executed
	created  map[int][]byte    // own children by index, which need not be read
	known    int               // the children with lower indexes exist
	fetched  int               // the children with lower indexes have been requested

	execution sync.Mutex
	ledger    ledger.Ledger
	executed  int // children
}

// A znode is a child that this replica creates.
type znode struct {
	data     []byte
	batches  int
	receipts []ledger.Receipt
	done     chan struct{}
}

const header = 9

func newSequencer(ctx context.Context, server, parent string, replica byte, merge bool) (*sequencer, error) {
	s := &sequencer{parent: parent, replica: replica, merge: merge,
		pending: map[uint64]*znode{}, created: map[int][]byte{}}
	var err error
	if s.writer, err = connect(server); err != nil {
		return nil, err
	}
	if s.reader, err = connect(server); err != nil {
		s.writer.Close()
		return nil, err
	}
	s.ctx, s.fail = context.WithCancelCause(ctx)
	for _, conn := range []*zk.Conn{s.writer, s.reader} {
		if _, err := conn.Sync(parent); err != nil { // also waits for the session
			s.Close()
			return nil, err
		}
	}
	children := make(chan chan []byte, readWindow)
	go func() { s.fail(s.fetch(children)) }()
	go func() { s.fail(s.follow(children)) }()
	return s, nil
}

func connect(server string) (*zk.Conn, error) {
	conn, _, err := zk.Connect([]string{server}, 40*time.Second, zk.WithLogger(log.New(io.Discard, "", 0)))
	return conn, err
}

func (s *sequencer) Close() {
	s.fail(nil)
	s.writer.Close()
	s.reader.Close()
}

// Submit implements ledger.Sequencer. A child is visible only after a quorum has synced it.
func (s *sequencer) Submit(_ context.Context, batch ledger.Batch) (ledger.Receipt, error) {
	data, err := batch.MarshalBinary()
	if err != nil {
		return ledger.Receipt{}, err
	}
	s.mu.Lock()
	if len(s.queue) == 0 || !s.merge || len(s.queue[len(s.queue)-1].data) > maxZnode {
		s.serial++
		z := &znode{data: binary.LittleEndian.AppendUint64([]byte{s.replica}, s.serial), done: make(chan struct{})}
		s.queue, s.pending[s.serial] = append(s.queue, z), z
		if !s.merge || s.inFlight < mergeWindow {
			s.inFlight++
			go s.write()
		}
	}
	z := s.queue[len(s.queue)-1]
	z.data = append(binary.LittleEndian.AppendUint32(z.data, uint32(len(data))), data...)
	i := z.batches
	z.batches++
	s.mu.Unlock()
	select {
	case <-z.done:
		return z.receipts[i], nil
	case <-s.ctx.Done():
		return ledger.Receipt{}, context.Cause(s.ctx)
	}
}

// write creates the queued children. The client pipelines the requests of concurrent writers.
func (s *sequencer) write() {
	s.mu.Lock()
	defer s.mu.Unlock()
	for len(s.queue) > 0 {
		z := s.queue[0]
		s.queue = s.queue[1:]
		s.mu.Unlock()
		index, err := s.create(z.data)
		s.mu.Lock()
		if err != nil {
			s.fail(err)
		} else if index >= s.fetched {
			s.created[index], s.known = z.data, max(s.known, index+1)
		}
	}
	s.inFlight--
}

func (s *sequencer) create(data []byte) (index int, err error) {
	path, err := s.writer.Create(s.parent+"/", data, zk.FlagSequence, zk.WorldACL(zk.PermAll))
	if err != nil {
		return 0, err
	}
	return strconv.Atoi(path[len(s.parent)+1:])
}

func childPath(parent string, index int) string { return fmt.Sprintf("%s/%010d", parent, index) }

// fetch sends, for each child in order, a channel that will receive its data. It never lists the
// children, and reads them in parallel.
func (s *sequencer) fetch(children chan<- chan []byte) error {
	for index := 0; ; index++ {
		if err := s.awaitChild(index); err != nil {
			return err
		}
		s.mu.Lock()
		own := s.created[index]
		delete(s.created, index)
		s.fetched = index + 1
		s.mu.Unlock()
		child := make(chan []byte, 1)
		if own != nil {
			child <- own
		} else {
			go s.read(index, child)
		}
		select {
		case children <- child:
		case <-s.ctx.Done():
			return nil
		}
	}
}

// awaitChild waits until a child exists. Under load that is mostly known from the index of an own
// child. Otherwise it sets a watch, or learns from the parent how far the sequence has grown.
func (s *sequencer) awaitChild(index int) error {
	s.mu.Lock()
	known := s.known
	s.mu.Unlock()
	if index < known {
		return nil
	}
	exists, _, created, err := s.reader.ExistsW(childPath(s.parent, index))
	if err != nil {
		return err
	}
	if !exists {
		return (<-created).Err
	}
	_, parent, err := s.reader.Exists(s.parent)
	if err != nil {
		return err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.known = max(s.known, int(parent.NumChildren))
	return nil
}

func (s *sequencer) read(index int, child chan<- []byte) {
	data, _, err := s.reader.Get(childPath(s.parent, index))
	if err != nil {
		s.fail(err)
		return
	}
	child <- data
}

// follow executes the children in order.
func (s *sequencer) follow(children <-chan chan []byte) error {
	for {
		var child chan []byte
		select {
		case child = <-children:
		case <-s.ctx.Done():
			return nil
		}
		select {
		case data := <-child:
			if err := s.execute(data); err != nil {
				return err
			}
		case <-s.ctx.Done():
			return nil
		}
	}
}

// execute runs the batches of a child, and completes their calls if this replica created it.
func (s *sequencer) execute(data []byte) error {
	s.execution.Lock()
	defer s.execution.Unlock()
	var receipts []ledger.Receipt
	for rest := data[header:]; len(rest) > 0; {
		end := 4 + binary.LittleEndian.Uint32(rest)
		var batch ledger.Batch
		malformed := batch.UnmarshalBinary(rest[4:end])
		receipt, invalid := s.ledger.Execute(batch)
		if err := errors.Join(malformed, invalid); err != nil {
			return err
		}
		receipts, rest = append(receipts, receipt), rest[end:]
	}
	s.executed++
	if data[0] == s.replica {
		serial := binary.LittleEndian.Uint64(data[1:])
		s.mu.Lock()
		z := s.pending[serial]
		delete(s.pending, serial)
		s.mu.Unlock()
		z.receipts = receipts
		close(z.done)
	}
	return nil
}

// Digest implements ledger.Sequencer.
func (s *sequencer) Digest(context.Context) (ledger.Digest, error) {
	if _, err := s.reader.Sync(s.parent); err != nil {
		return ledger.Digest{}, err
	}
	_, parent, err := s.reader.Exists(s.parent)
	if err != nil {
		return ledger.Digest{}, err
	}
	for ; s.ctx.Err() == nil; time.Sleep(time.Millisecond) {
		s.execution.Lock()
		if s.executed >= int(parent.NumChildren) {
			defer s.execution.Unlock()
			return s.ledger.Digest(), nil
		}
		s.execution.Unlock()
	}
	return ledger.Digest{}, context.Cause(s.ctx)
}

// deleteSequence deletes a parent and its children, so that they do not burden later measurements.
func deleteSequence(conn *zk.Conn, parent string) error {
	_, stat, err := conn.Exists(parent)
	if err != nil {
		return err
	}
	var deletes []any
	for index := range int(stat.NumChildren) {
		deletes = append(deletes, &zk.DeleteRequest{Path: childPath(parent, index), Version: -1})
	}
	for some := range slices.Chunk(deletes, 1000) {
		if _, err := conn.Multi(some...); err != nil {
			return err
		}
	}
	return conn.Delete(parent, -1)
}
