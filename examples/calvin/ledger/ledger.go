package ledger

import (
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"io"
	"runtime"
)

// A Ledger is one replica of the balances. The zero value is ready for use. Its methods must not be
// called concurrently.
type Ledger struct {
	state     state
	scheduler scheduler // holds no locks between batches
}

// state is the part of a Ledger that its replicas share.
type state struct {
	Batches  uint64
	Balances [accounts]int64
}

// Execute runs the next batch of the sequence (LG3). It fails if a transaction is invalid (LG4).
func (l *Ledger) Execute(batch Batch) (Receipt, error) {
	if err := batch.check(); err != nil {
		return Receipt{}, err
	}
	committed := make([]bool, len(batch))
	l.scheduler.run(batch, runtime.GOMAXPROCS(0), func(i int) {
		committed[i] = batch[i].run(&l.state.Balances)
	})
	l.state.Batches++
	return Receipt{Position: l.state.Batches, Committed: committed}, nil
}

// Snapshot writes the state to w.
func (l *Ledger) Snapshot(w io.Writer) error { return binary.Write(w, binary.LittleEndian, &l.state) }

// Restore replaces the state with one that Snapshot wrote.
func (l *Ledger) Restore(r io.Reader) error { return binary.Read(r, binary.LittleEndian, &l.state) }

// A Digest is the SHA-256 hash of a snapshot.
type Digest [sha256.Size]byte

// Digest returns a value that is equal for two ledgers only if their states are.
func (l *Ledger) Digest() Digest {
	h := sha256.New()
	l.Snapshot(h) // writing to a hash cannot fail
	return Digest(h.Sum(nil))
}

// A Receipt is the outcome of a batch.
type Receipt struct {
	Position  uint64 // of the batch in the sequence, from 1
	Committed []bool // for each transaction
}

// MarshalBinary encodes Position in eight little-endian bytes, and each outcome in one.
func (r Receipt) MarshalBinary() ([]byte, error) {
	data := binary.LittleEndian.AppendUint64(make([]byte, 0, 8+len(r.Committed)), r.Position)
	return binary.Append(data, binary.LittleEndian, r.Committed)
}

// UnmarshalBinary decodes what MarshalBinary returned. It fails if data is shorter than 8 bytes.
func (r *Receipt) UnmarshalBinary(data []byte) error {
	if len(data) < 8 {
		return errors.New("the receipt has no position")
	}
	r.Position = binary.LittleEndian.Uint64(data)
	r.Committed = make([]bool, len(data)-8)
	_, err := binary.Decode(data[8:], binary.LittleEndian, r.Committed)
	return err
}
