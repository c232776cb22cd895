//go:build linux && cgo && verbs

package verbs

// #cgo LDFLAGS: -ldl
// #include <stdlib.h>
// #include "ibv.h"
// #cgo noescape dfs_pair_poll
// #cgo nocallback dfs_pair_poll
// #cgo noescape dfs_pair_post
// #cgo nocallback dfs_pair_post
import "C"

import (
	"fmt"
	"math/rand/v2"
	"os"
	"runtime"
	"strings"
	"sync"
	"syscall"
	"time"
	"unsafe"
)

// adapter implements device with libibverbs, for one port and address.
type adapter struct {
	context *C.struct_ibv_context
	devName string
	port    port
	end     endpoint
}

// loadVerbs loads libibverbs once and returns an error text, or "" on success. The library is never
// unloaded.
var loadVerbs = sync.OnceValue(func() string {
	return errorText(C.dfs_load())
})

func errorText(reason *C.char) string {
	if reason == nil {
		return ""
	}
	return C.GoString(reason)
}

// findDevice selects an adapter according to c and opens it.
func findDevice(c Config) (device, error) {
	if reason := loadVerbs(); reason != "" {
		return nil, fmt.Errorf("%s", reason)
	}
	var names [4096]byte
	n := C.dfs_list((*C.char)(unsafe.Pointer(&names[0])), C.int(len(names)))
	if n == -C.int(syscall.ENOSYS) { // the kernel has no RDMA support
		n = 0
	}
	if n < 0 {
		return nil, fmt.Errorf("listing adapters: %w", syscall.Errno(-n))
	}
	found := strings.SplitN(string(names[:]), "\x00", int(n)+1)[:n]
	p, err := selectPort(found, c, os.DirFS("/"))
	if err != nil {
		return nil, err
	}
	return openAdapter(p)
}

func openAdapter(p port) (device, error) {
	name := C.CString(p.device)
	defer C.free(unsafe.Pointer(name))
	context := C.dfs_open(name)
	if context == nil {
		return nil, fmt.Errorf("cannot open adapter %s; is /dev/infiniband readable?", p.device)
	}
	d := &adapter{context: context, devName: p.device, port: p}
	var attr C.struct_dfs_port
	err := errnoOf(C.dfs_query_port(context, C.int(p.number), &attr))
	switch {
	case err != nil:
		err = fmt.Errorf("port %d of %s: %w", p.number, p.device, err)
	case attr.active == 0:
		err = fmt.Errorf("port %d of %s is not active", p.number, p.device)
	case p.iwarp:
		p.gid, err = iwarpAddress(p.device)
	}
	if err != nil {
		d.close()
		return nil, err
	}
	d.end = endpoint{
		lid: uint16(attr.lid), ethernet: attr.ethernet != 0, iwarp: p.iwarp, mtu: uint8(attr.mtu), gid: p.gid,
	}
	return d, nil
}

func errnoOf(n C.int) error {
	if n == 0 {
		return nil
	}
	return syscall.Errno(n)
}

func (d *adapter) name() string    { return d.devName }
func (d *adapter) ordered() bool   { return d.port.ordered }
func (d *adapter) immediate() bool { return !d.port.iwarp }
func (d *adapter) close()          { C.dfs_close(d.context) }

// ibvPair implements queuePair with libibverbs. Its C state is on the C heap, and its buffers are
// allocated with mmap.
type ibvPair struct {
	d         *adapter
	c         *C.struct_dfs_pair
	stageMem  []byte
	slotMem   []byte
	immMem    []byte // iWARP only: the emulated immediate data of each send request
	immPrefix int    // bytes before the payload in each receive slot; 0 unless iWARP
	portion   int
	manager   *connManager // iWARP only
	end       endpoint
	events    *os.File // the completion channel, registered with the runtime's netpoller
	raw       syscall.RawConn
	waitMu    sync.Mutex // held while waiting, so that close does not return during a wait
	deadline  time.Time  // current read deadline of events; guarded by waitMu
}

func (d *adapter) open(s queueSizes) (queuePair, error) {
	q := &ibvPair{d: d, portion: s.portion, end: d.end}
	q.c = (*C.struct_dfs_pair)(C.calloc(1, C.sizeof_struct_dfs_pair))
	err := q.build(s)
	if err != nil {
		q.close()
		q.release()
		return nil, err
	}
	q.end.number = uint32(C.dfs_pair_number(q.c))
	q.end.sequence = rand.Uint32() & 0xffffff
	if d.port.iwarp {
		if q.manager, err = newConnManager(d, q.end); err != nil {
			q.close()
			q.release()
			return nil, err
		}
		q.end.number = q.manager.port
	}
	return q, nil
}

func (q *ibvPair) build(s queueSizes) (err error) {
	if q.stageMem, err = mmapAnon(s.stage); err != nil {
		return err
	}
	var imms *C.uint64_t
	if q.d.port.iwarp {
		q.immPrefix = C.IMM_PREFIX
		if q.immMem, err = mmapAnon(s.sends * q.immPrefix); err != nil {
			return err
		}
		imms = (*C.uint64_t)(unsafe.Pointer(&q.immMem[0]))
	}
	if q.slotMem, err = mmapAnon(s.receives * (s.portion + q.immPrefix)); err != nil {
		return err
	}
	err = errnoOf(C.dfs_pair_open(q.c, q.d.context, C.uint32_t(s.sends), C.uint32_t(s.receives), C.uint32_t(s.portion),
		unsafe.Pointer(&q.stageMem[0]), C.uint64_t(len(q.stageMem)), unsafe.Pointer(&q.slotMem[0]), imms))
	if err != nil {
		return withMemlockHint(err)
	}
	fd, _, errno := syscall.Syscall(syscall.SYS_FCNTL, uintptr(q.c.fd), syscall.F_DUPFD_CLOEXEC, 0)
	if errno != 0 {
		return errno
	}
	q.events = os.NewFile(fd, "completion channel")
	q.raw, err = q.events.SyscallConn()
	return err
}

func mmapAnon(n int) ([]byte, error) {
	return syscall.Mmap(-1, 0, (n+4095)&^4095,
		syscall.PROT_READ|syscall.PROT_WRITE, syscall.MAP_PRIVATE|syscall.MAP_ANONYMOUS)
}

func (q *ibvPair) local() endpoint { return q.end }
func (q *ibvPair) maxInline() int  { return int(q.c.inline_max) - q.immPrefix }
func (q *ibvPair) slot(i int) []byte {
	at := i * (q.portion + q.immPrefix)
	return q.slotMem[at+q.immPrefix : at+q.immPrefix+q.portion]
}

func (q *ibvPair) stage() ([]byte, memoryKey) {
	addr := uint64(uintptr(unsafe.Pointer(&q.stageMem[0])))
	return q.stageMem, memoryKey{addr: addr, local: uint32(C.dfs_key(q.c.stage))}
}

func (e endpoint) c() (c C.struct_dfs_endpoint) {
	c.number, c.sequence = C.uint32_t(e.number), C.uint32_t(e.sequence)
	c.lid, c.mtu = C.uint16_t(e.lid), C.uint8_t(e.mtu)
	if e.ethernet {
		c.ethernet = 1
	}
	for i, b := range e.gid {
		c.gid[i] = C.uint8_t(b)
	}
	return c
}

func (q *ibvPair) connect(remote endpoint) error {
	if q.manager != nil {
		return q.manager.connect(remote)
	}
	src, dst := q.end.c(), remote.c()
	return errnoOf(C.dfs_pair_connect(q.c, C.int(q.d.port.number), C.int(q.d.port.gidIndex), &src, &dst))
}

func (q *ibvPair) establish(deadline time.Time) (first bool, err error) {
	if q.manager == nil {
		return true, nil
	}
	q.waitMu.Lock()
	defer q.waitMu.Unlock()
	return q.manager.establish(deadline)
}

// memoryRegion is a registered ibv_mr. The caller of register keeps the memory pinned.
type memoryRegion struct {
	mr *C.struct_ibv_mr
	k  memoryKey
}

func (q *ibvPair) register(mem []byte, remote bool) (registration, error) {
	writable := C.int(0)
	if remote {
		writable = 1
	}
	r := &memoryRegion{k: memoryKey{addr: uint64(uintptr(unsafe.Pointer(unsafe.SliceData(mem))))}}
	var lkey, rkey C.uint32_t
	var mr *C.struct_ibv_mr
	err := errnoOf(C.dfs_register(q.c, C.uint64_t(r.k.addr), C.uint64_t(len(mem)), writable, &mr, &lkey, &rkey))
	runtime.KeepAlive(mem)
	r.mr, r.k.local, r.k.remote = mr, uint32(lkey), uint32(rkey)
	return r, err
}

func (r *memoryRegion) key() memoryKey { return r.k }

func (r *memoryRegion) close() error {
	if r.mr == nil {
		return nil
	}
	mr := r.mr
	r.mr = nil
	return errnoOf(C.dfs_deregister(mr))
}

func (q *ibvPair) postReceives(slots []uint32) error {
	if len(slots) == 0 {
		return nil
	}
	return errnoOf(C.dfs_pair_receive(q.c, (*C.uint32_t)(unsafe.Pointer(&slots[0])), C.int(len(slots))))
}

func (q *ibvPair) post(wrs []request) error {
	if len(wrs) == 0 {
		return nil
	}
	return errnoOf(C.dfs_pair_post(q.c, (*C.struct_dfs_request)(unsafe.Pointer(&wrs[0])), C.int(len(wrs))))
}

func (q *ibvPair) poll(which queue, into []completion, attempts int) (int, error) {
	n := C.dfs_pair_poll(q.c, C.int(which), (*C.struct_dfs_completion)(unsafe.Pointer(&into[0])),
		C.int(len(into)), C.int(attempts))
	if n < 0 {
		return 0, syscall.Errno(-n)
	}
	return int(n), nil
}

func (q *ibvPair) arm(which queue) error { return errnoOf(C.dfs_pair_arm(q.c, C.int(which))) }

func (q *ibvPair) wait(deadline time.Time) error {
	q.waitMu.Lock()
	defer q.waitMu.Unlock()
	if deadline != q.deadline {
		if err := q.events.SetReadDeadline(deadline); err != nil {
			return err
		}
		q.deadline = deadline
	}
	var failed error
	err := q.raw.Read(func(uintptr) bool {
		failed = errnoOf(C.dfs_pair_event(q.c))
		return failed != syscall.EAGAIN
	})
	if err == nil {
		err = failed
	}
	return err
}

func (q *ibvPair) close() {
	if q.c == nil {
		return
	}
	C.dfs_pair_stop(q.c)
	if q.events != nil {
		_ = q.events.Close() // interrupts wait
	}
	if q.manager != nil {
		_ = q.manager.events.Close()
	}
	q.waitMu.Lock()
	defer q.waitMu.Unlock()
}

// release frees the resources that must outlive the registrations, notably the protection domain.
func (q *ibvPair) release() {
	if q.c == nil {
		return
	}
	if q.manager != nil {
		q.manager.release()
	}
	C.dfs_pair_close(q.c)
	C.free(unsafe.Pointer(q.c))
	q.c = nil
	for _, m := range [][]byte{q.stageMem, q.slotMem, q.immMem} {
		if m != nil {
			_ = syscall.Munmap(m)
		}
	}
	q.stageMem, q.slotMem, q.immMem = nil, nil, nil
}
