package interpose

import (
	"bufio"
	"encoding/binary"
	"fmt"
	"io"
)

// The library and this package exchange records over two pipes. A record is a header and a payload.
// The header holds the kind (4 bytes), the payload's size (4) and an argument (8), little-endian.
const (
	recordHello      = iota + 1 // in: the time; the limit on open files (4), the mode (4), the seed. Out: empty
	recordBatch                 // in: the size of the batch, including this header
	recordStep                  // in: the time; the calls in a time slice (8)
	recordOpen                  // in: the connection; its credit (8)
	recordData                  // in and out: the connection; data
	recordClose                 // in and out: the connection
	recordCounter               // in: the value of a variable of the server; its new value (8)
	recordStarting              // out: like recordIdle, but the server awaits no connections
	recordIdle                  // out: the step has ended; the time of the next timer
	recordCredit                // in: the connection; more credit (8)
	recordReset                 // in: the connection, or 0 for those of all clients
	recordTerminate             // in: the server gets SIGTERM
	recordWaiting               // out: 1 when the server begins to wait for a child process, then 0
	recordClone                 // in, instead of a batch: the size of this header. See shim/clone.c
	recordCheckpoint            // likewise
	recordForked                // out: the answer to these two; a process identifier, or minus an errno
	recordHold                  // in: the threads that have used up a time slice get none in this step

	headerSize = 16
	maxPayload = 1 << 30

	// maxOutput is the size of the parts in which Config.Output receives a larger write.
	maxOutput = 256 << 10
)

type header struct {
	kind, size uint32
	arg        uint64
}

func parseHeader(b []byte) header {
	return header{binary.LittleEndian.Uint32(b), binary.LittleEndian.Uint32(b[4:]), binary.LittleEndian.Uint64(b[8:])}
}

func (h header) append(b []byte) []byte {
	b = binary.LittleEndian.AppendUint32(b, h.kind)
	b = binary.LittleEndian.AppendUint32(b, h.size)
	return binary.LittleEndian.AppendUint64(b, h.arg)
}

// The bits of the mode.
const (
	modeStrict   = 1 << iota // see Program.strict
	modeConfined             // the server can change files in its private directory only
)

func encodeHello(cfg *Config) []byte {
	var mode uint32
	if cfg.Program.strict {
		mode |= modeStrict
	}
	if cfg.Program.CanSave() {
		mode |= modeConfined
	}
	b := header{recordHello, 4 + 4 + 32, uint64(cfg.Time)}.append(nil)
	b = binary.LittleEndian.AppendUint32(b, uint32(cfg.Program.maxFiles))
	return append(binary.LittleEndian.AppendUint32(b, mode), cfg.Seed[:]...)
}

// A Batch is a sequence of steps. The zero value is empty. Open, Data, Credit, Close and Reset add
// an event to the last step, and panic if there is none.
type Batch struct {
	records []byte
	times   []int64 // of the steps
	calls   int64
}

// Step begins a step at a time in Unix nanoseconds. The server's clock never goes back, whatever
// the time. A step without events only fires timers, and continues computations.
//
// A thread of MariaDB that makes more than so many calls of virtual functions, from 1 to 1<<31 - 1,
// continues in the next step. A call takes from a few nanoseconds to some microseconds.
func (b *Batch) Step(time int64, calls int) {
	if len(b.times) == 0 {
		b.records = header{}.append(b.records[:0]) // filled in by encode
	}
	b.times = append(b.times, time)
	b.calls += int64(calls)
	b.addNumber(recordStep, uint64(time), uint64(calls))
}

// Open adds a new connection, to which the server may write so many bytes. The caller chooses conn,
// above 0 and below 1<<63, and never uses it again with the same Server.
func (b *Batch) Open(conn, credit uint64) { b.addNumber(recordOpen, conn, credit) }

// Credit lets the server write so many more bytes to a connection. Without credit, it finds the
// connection as it would find a socket whose buffer is full.
func (b *Batch) Credit(conn, credit uint64) { b.addNumber(recordCredit, conn, credit) }

// Reset ends the input of a connection, and makes the server's writes to it fail.
func (b *Batch) Reset(conn uint64) { b.add(recordReset, conn, nil) }

// Data adds a copy of p to the input of a connection. It is ignored if the connection is unknown or
// either side has closed it.
func (b *Batch) Data(conn uint64, p []byte) {
	for len(p) > 0 {
		n := min(len(p), maxPayload)
		b.add(recordData, conn, p[:n])
		p = p[n:]
	}
}

// Close ends the input of a connection. The server can still write to it until it closes it too.
func (b *Batch) Close(conn uint64) { b.add(recordClose, conn, nil) }

// Steps returns the number of steps.
func (b *Batch) Steps() int { return len(b.times) }

// Size returns the size of the batch in bytes.
func (b *Batch) Size() int { return len(b.records) }

// Calls returns the sum of the calls that the steps allow.
func (b *Batch) Calls() int64 { return b.calls }

// Clear empties the batch. It keeps up to 4 MiB of memory for reuse.
func (b *Batch) Clear() {
	if cap(b.records) > 4<<20 {
		b.records = nil
	}
	b.records = b.records[:0]
	b.times = b.times[:0]
	b.calls = 0
}

func (b *Batch) add(kind uint32, arg uint64, payload []byte) {
	if len(b.times) == 0 {
		panic("interpose: event outside a step")
	}
	b.records = append(header{kind, uint32(len(payload)), arg}.append(b.records), payload...)
}

func (b *Batch) addNumber(kind uint32, arg, number uint64) {
	var payload [8]byte
	b.add(kind, arg, binary.LittleEndian.AppendUint64(payload[:0], number))
}

// all iterates over the records of the batch and their payloads.
func (b *Batch) all(yield func(header, []byte) bool) {
	for rest := b.records; len(rest) > 0; {
		h := parseHeader(rest)
		end := headerSize + int(h.size)
		if !yield(h, rest[headerSize:end]) {
			return
		}
		rest = rest[end:]
	}
}

func (b *Batch) encode() []byte {
	header{kind: recordBatch, arg: uint64(len(b.records))}.append(b.records[:0])
	return b.records
}

// A decoder reads the library's records.
type decoder struct {
	r    *bufio.Reader
	rest header // of a record that has been returned in part
}

func newDecoder(r io.Reader) *decoder { return &decoder{r: bufio.NewReaderSize(r, maxOutput)} }

// next returns the next record, or the next maxOutput bytes of it. The payload is valid until the
// next call.
func (d *decoder) next() (header, []byte, error) {
	if d.rest.size == 0 {
		b, err := d.take(headerSize)
		if err != nil {
			return header{}, nil, err
		}
		d.rest = parseHeader(b)
	}
	h := d.rest
	const empty = 1<<recordHello | 1<<recordClose | 1<<recordStarting | 1<<recordIdle |
		1<<recordWaiting | 1<<recordForked
	if h.kind != recordData && (uint64(empty)>>h.kind&1 == 0 || h.size > 0) {
		return header{}, nil, fmt.Errorf("malformed record of kind %d and size %d", h.kind, h.size)
	}
	h.size = min(h.size, maxOutput)
	d.rest.size -= h.size
	payload, err := d.take(int(h.size))
	return h, payload, err
}

func (d *decoder) take(n int) ([]byte, error) {
	b, err := d.r.Peek(n)
	if err == nil {
		_, err = d.r.Discard(n)
	}
	return b, err
}
