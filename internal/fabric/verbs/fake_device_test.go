package verbs

import (
	"encoding/binary"
	"errors"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"time"
	"unsafe"

	"dfs/internal/fabric"
)

// memNetwork is a network of fake adapters, in which goroutines execute the work requests. As on
// real hardware, an invalid access breaks both queue pairs.
type memNetwork struct {
	mu          sync.Mutex
	pairs       map[uint32]*memPair
	last        uint32
	partitioned bool // queue pairs cannot reach each other
	tearsWords  bool // all adapters report that they may tear words
	iwarp       bool // writes carry no immediate data, and the older queue pair sends first
}

// Completion statuses, from enum ibv_wc_status.
const (
	statusLocalProtection  = 4
	statusFlushed          = 5
	statusInvalidRequest   = 9
	statusRemoteAccess     = 10
	statusRetryExceeded    = 12
	statusReceiverNotReady = 13
)

// memDevice is one node's adapter.
type memDevice struct {
	net         *memNetwork
	fails       atomic.Int64 // number of upcoming open calls that fail
	memlockFull atomic.Bool  // register fails with ENOMEM
	tearsWords  bool         // this adapter reports that it may tear words
	// registrations counts the open memory registrations.
	registrations atomic.Int64
	openPairs     atomic.Int64
	waits         atomic.Int64 // goroutines currently in memPair.wait
}

func (d *memDevice) name() string    { return "memory0" }
func (d *memDevice) immediate() bool { return !d.net.iwarp }
func (d *memDevice) close()          {}
func (d *memDevice) ordered() bool   { return !d.tearsWords && !d.net.tearsWords && !d.net.iwarp }

func (d *memDevice) open(s queueSizes) (queuePair, error) {
	if d.fails.Add(-1) >= 0 {
		return nil, errors.New("no queue pairs left")
	}
	d.net.mu.Lock()
	defer d.net.mu.Unlock()
	d.net.last++
	p := &memPair{
		dev: d, id: d.net.last, mem: fabric.Alloc(s.stage), slots: make([]byte, s.receives*s.portion), portion: s.portion,
		keys: map[uint32][]byte{}, event: make(chan struct{}, 1), closed: make(chan struct{}), depth: s.sends,
	}
	p.work = sync.NewCond(&p.mu)
	p.addKey(p.mem)
	d.net.pairs[p.id] = p
	d.openPairs.Add(1)
	return p, nil
}

// memPair is a fake queuePair. Its run goroutine acts as the adapter's send engine.
type memPair struct {
	dev     *memDevice
	id      uint32
	mem     []byte
	slots   []byte
	portion int
	depth   int

	mu      sync.Mutex
	work    *sync.Cond
	remote  *memPair
	keys    map[uint32][]byte
	lastKey uint32
	free    []uint32 // posted receive slots
	sends   []request
	inlined [][]byte // parallel to sends: inline payloads, copied when posted
	posted  int
	done    [2][]completion
	armed   [2]bool
	broken  bool

	polls  atomic.Int64
	event  chan struct{}
	closed chan struct{}
	once   sync.Once
	wg     sync.WaitGroup
}

func (p *memPair) local() endpoint {
	return endpoint{number: p.id, mtu: 3, ethernet: true, iwarp: p.dev.net.iwarp}
}
func (p *memPair) maxInline() int    { return 128 }
func (p *memPair) slot(i int) []byte { return p.slots[i*p.portion : (i+1)*p.portion] }
func (p *memPair) stage() ([]byte, memoryKey) {
	return p.mem, memoryKey{addr: address(p.mem), local: 1}
}
func address(b []byte) uint64             { return uint64(uintptr(unsafe.Pointer(unsafe.SliceData(b)))) }
func (p *memPair) addKey(b []byte) uint32 { p.lastKey++; p.keys[p.lastKey] = b; return p.lastKey }

func (p *memPair) connect(remote endpoint) error {
	p.dev.net.mu.Lock()
	other, partitioned := p.dev.net.pairs[remote.number], p.dev.net.partitioned
	p.dev.net.mu.Unlock()
	if other == nil {
		return errors.New("no such queue pair")
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if !partitioned {
		p.remote = other
	}
	p.wg.Go(p.run)
	return nil
}

func (p *memPair) establish(time.Time) (first bool, err error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	return !p.dev.net.iwarp || p.remote == nil || p.id < p.remote.id, nil
}

type memRegistration struct {
	p    *memPair
	mem  []byte
	id   uint32
	once sync.Once
}

func (p *memPair) register(mem []byte, _ bool) (registration, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.dev.memlockFull.Load() {
		return nil, syscall.ENOMEM
	}
	p.dev.registrations.Add(1)
	return &memRegistration{p: p, mem: mem, id: p.addKey(mem)}, nil
}

func (r *memRegistration) key() memoryKey {
	return memoryKey{addr: address(r.mem), local: r.id, remote: r.id}
}

func (r *memRegistration) close() error {
	r.once.Do(func() {
		r.p.mu.Lock()
		defer r.p.mu.Unlock()
		delete(r.p.keys, r.id)
		r.p.dev.registrations.Add(-1)
	})
	return nil
}

func (p *memPair) postReceives(slots []uint32) error {
	p.mu.Lock()
	p.free = append(p.free, slots...)
	remote := p.remote
	p.mu.Unlock()
	if remote != nil {
		remote.work.Broadcast()
	}
	return nil
}

func (p *memPair) post(wrs []request) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.posted += len(wrs)
	if p.posted > p.depth {
		return errors.New("Q2: the send queue is full")
	}
	for _, r := range wrs {
		if r.op == opWriteImm && p.dev.net.iwarp {
			return errors.New("iWARP has no immediate data")
		}
		var inlined []byte
		if r.flags&flagInline != 0 {
			if r.size > 128 {
				return errors.New("too long to be inline")
			}
			inlined = slices.Clone(p.memoryLocked(r.lkey, r.local, r.size))
		}
		p.sends, p.inlined = append(p.sends, r), append(p.inlined, inlined)
	}
	p.work.Broadcast()
	return nil
}

// memoryLocked returns the given range, or nil if key k does not cover it.
func (p *memPair) memoryLocked(k uint32, addr uint64, size uint32) []byte {
	mem := p.keys[k]
	at := addr - address(mem)
	if mem == nil || addr < address(mem) || at+uint64(size) > uint64(len(mem)) {
		return nil
	}
	return mem[at : at+uint64(size)]
}

// run executes the posted requests in order.
func (p *memPair) run() {
	signalled := 0
	for {
		p.mu.Lock()
		for !p.broken && (len(p.sends) == 0 || p.remote == nil) {
			p.work.Wait()
		}
		if p.broken {
			p.mu.Unlock()
			return
		}
		r, src, remote := p.sends[0], p.inlined[0], p.remote
		p.sends, p.inlined = p.sends[1:], p.inlined[1:]
		if src == nil && r.size > 0 {
			src = p.memoryLocked(r.lkey, r.local, r.size)
		}
		p.mu.Unlock()
		status := uint32(statusLocalProtection)
		if src != nil || r.size == 0 {
			status = p.execute(&r, src, remote)
		}
		p.mu.Lock()
		signalled++
		if status != 0 {
			p.breakLocked(status)
		} else if r.flags&flagSignalled != 0 {
			p.posted -= signalled
			signalled = 0
			p.completeLocked(sendQueue, completion{id: r.id})
		}
		p.mu.Unlock()
		if status != 0 {
			remote.mu.Lock()
			remote.breakLocked(statusFlushed)
			remote.mu.Unlock()
			return
		}
	}
}

// execute applies one request to the remote pair q and returns its completion status.
func (p *memPair) execute(r *request, src []byte, q *memPair) uint32 {
	slot := uint32(0)
	if r.op != opWrite {
		for {
			q.mu.Lock()
			if q.broken || len(q.free) > 0 {
				break
			}
			q.mu.Unlock()
			if p.dev.net.iwarp {
				return statusReceiverNotReady // iWARP does not retry
			}
			p.mu.Lock()
			if !p.broken { // wait for the remote end to post a receive, or retry after 1 ms
				time.AfterFunc(time.Millisecond, p.work.Broadcast)
				p.work.Wait()
			}
			broken := p.broken
			p.mu.Unlock()
			if broken {
				return statusFlushed
			}
		}
		if q.broken {
			q.mu.Unlock()
			return statusRetryExceeded
		}
		slot, q.free = q.free[0], q.free[1:]
	} else {
		q.mu.Lock()
	}
	defer q.mu.Unlock()
	if q.broken {
		return statusRetryExceeded
	}
	if r.op == opSend {
		if int(r.size) > q.portion {
			return statusInvalidRequest
		}
		copy(q.slot(int(slot)), src)
	} else if r.size > 0 {
		dst := q.memoryLocked(r.rkey, r.remote, r.size)
		if dst == nil {
			return statusRemoteAccess
		}
		store(dst, src)
	}
	if r.op != opWrite {
		q.completeLocked(receiveQueue, completion{id: uint64(slot), size: r.size, imm: r.imm, hasImm: 1})
	}
	return 0
}

// store copies src to dst, with atomic word stores if the range is aligned.
func store(dst, src []byte) {
	if len(src)%8 != 0 || address(dst)%8 != 0 {
		copy(dst, src)
		return
	}
	for i := 0; i < len(src); i += 8 {
		atomic.StoreUint64((*uint64)(unsafe.Pointer(&dst[i])), binary.NativeEndian.Uint64(src[i:]))
	}
}

func (p *memPair) completeLocked(q queue, c completion) {
	p.done[q] = append(p.done[q], c)
	if p.armed[q] {
		p.armed[q] = false
		select {
		case p.event <- struct{}{}:
		default:
		}
	}
}

// breakLocked puts the pair into the error state.
func (p *memPair) breakLocked(status uint32) {
	if p.broken {
		return
	}
	p.broken = true
	p.completeLocked(sendQueue, completion{status: status})
	p.completeLocked(receiveQueue, completion{status: statusFlushed})
	p.work.Broadcast()
}

func (p *memPair) poll(q queue, into []completion, _ int) (int, error) {
	p.polls.Add(1)
	p.mu.Lock()
	defer p.mu.Unlock()
	n := copy(into, p.done[q])
	p.done[q] = append(p.done[q][:0], p.done[q][n:]...)
	return n, nil
}

func (p *memPair) arm(q queue) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.armed[q] = true
	return nil
}

func (p *memPair) wait(deadline time.Time) error {
	p.dev.waits.Add(1)
	defer p.dev.waits.Add(-1)
	var timeout <-chan time.Time
	if !deadline.IsZero() {
		t := time.NewTimer(time.Until(deadline))
		defer t.Stop()
		timeout = t.C
	}
	select {
	case <-p.event:
		return nil
	case <-p.closed:
		return os.ErrClosed
	case <-timeout:
		return os.ErrDeadlineExceeded
	}
}

func (p *memPair) close() {
	p.once.Do(func() {
		close(p.closed)
		p.mu.Lock()
		p.broken = true
		p.work.Broadcast()
		remote := p.remote
		p.mu.Unlock()
		if remote != nil {
			remote.work.Broadcast()
		}
		p.wg.Wait()
		p.dev.net.mu.Lock()
		delete(p.dev.net.pairs, p.id)
		p.dev.net.mu.Unlock()
		p.dev.openPairs.Add(-1)
	})
}
func (p *memPair) release() {}
