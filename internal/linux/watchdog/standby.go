package watchdog

import (
	"encoding/json"
	"os"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"dfs/internal/leaf/tasks"
	"dfs/internal/linux/mountpoint"
)

// A server without a keeper is restarted by a service manager or by hand, perhaps much later. Until then its watchdog
// stands by: the watchdog keeps the connection open, and fails every request with ENOTCONN. To applications the mount
// looks like any stale mount. But the next server can claim the connection, and then the copies of the mount in
// containers work again.
//
// The watchdog gives up when the mount point is unmounted, because no server could find the watchdog any more. It also
// gives up when only watchdogs are left in its mount namespace, whose filesystems would otherwise stay mounted for ever.
//
// The next server may be of a later version, so the requests must stay as they are.

// The names of the messages that a server sends to a watchdog that stands by. Each socket carries one request.
const (
	requestAwait = "await" // the answer comes once offer.Delay has passed
	requestClaim = "claim" // the answer has the connection and offer.State
)

// unmountCheckPeriod is how often a watchdog that stands by looks for its mount.
const unmountCheckPeriod = time.Second

// An offer is what a server leaves for its successor. The server writes the offer to a memfd, from which the watchdog
// reads it after the server's death.
type offer struct {
	Mount mountpoint.Mount
	State []byte
	Delay time.Duration
}

// Offer makes the watchdog stand by if this process dies. Claim then returns state, no sooner than delay after the
// death. state must be smaller than 32 KiB, and replaces that of an earlier call. Offer does nothing if the watchdog
// aborts the connection; see Watch.
func (w *Watchdog) Offer(state []byte, delay time.Duration) {
	if w == nil || w.role != roleReject {
		return
	}
	text, _ := json.Marshal(offer{w.mount, state, delay}) // all its types can be encoded
	if _, err := unix.Pwrite(w.offerFD, text, 0); err != nil {
		_ = unix.Ftruncate(w.offerFD, 0) // an earlier offer is out of date
		w.log.Warn("containers will lose the mount if this process dies", "error", err)
	}
}

// A Claimed is the mount of a dead server.
type Claimed struct {
	Connection int    // a non-blocking descriptor, which the caller owns
	State      []byte // from Offer
	Pruned     bool   // mountpoint.Mount.Prune has succeeded just now
}

// Claim takes the mount of source at path from the watchdog of a dead server. ok is false if no watchdog stands by.
func Claim(path, source string) (c Claimed, ok bool) {
	// A watchdog listens before it fails the first request. So once the mount looks stale, a dial cannot be too early.
	if !mountpoint.HasStale(path, source) {
		return c, false
	}
	m, _ := mountpoint.At(path)
	if _, ok := askStandby(m, requestAwait); !ok {
		return c, false
	}
	c.Pruned = m.Prune() == nil
	answer, ok := askStandby(m, requestClaim)
	c.Connection = answer.conn
	c.State = answer.state
	return c, ok && answer.conn >= 0
}

func askStandby(m mountpoint.Mount, request string) (answer message, ok bool) {
	socket, ok := m.DialStandby()
	if !ok {
		return answer, false
	}
	defer unix.Close(socket)
	if send(socket, message{name: request, conn: -1}) != nil {
		return answer, false
	}
	return receive(socket, 0)
}

// A standby is the helper's side of Offer.
type standby struct {
	offer
	conn     int
	listener int
	due      time.Time // the end of Delay
	witness  string    // the name in /proc of the process that hasCompany has last found
}

// newStandby listens for the next server. It returns nil if the dead server has made no offer or has unmounted.
func newStandby(conn, offerFD int) *standby {
	file := os.NewFile(uintptr(offerFD), "offer")
	defer file.Close()
	s := &standby{conn: conn}
	if json.NewDecoder(file).Decode(&s.offer) != nil || !s.isMounted() {
		return nil
	}
	listener, err := s.Mount.ListenStandby()
	if err != nil {
		return nil
	}
	s.listener = listener
	return s
}

// cancel undoes newStandby. s may be nil.
func (s *standby) cancel() {
	if s != nil {
		unix.Close(s.listener)
	}
}

func (s *standby) isMounted() bool {
	now, ok := s.Mount.Find()
	return ok && now.Device == s.Mount.Device
}

// hasCompany reports whether a process other than a watchdog sees the mount.
func (s *standby) hasCompany() bool {
	if s.witness != "" && s.isSeenBy(s.witness) {
		return true
	}
	processes, _ := os.ReadDir("/proc")
	i := slices.IndexFunc(processes, func(p os.DirEntry) bool { return p.IsDir() && s.isSeenBy(p.Name()) })
	if i >= 0 {
		s.witness = processes[i].Name()
	}
	return i >= 0
}

// isSeenBy compares mount IDs, because the link to the namespace of another user's process cannot be read.
func (s *standby) isSeenBy(process string) bool {
	name, err := os.ReadFile("/proc/" + process + "/comm")
	if err != nil || string(name) == Name+"\n" {
		return false
	}
	mounts, _ := mountpoint.ListOf(process)
	return slices.ContainsFunc(mounts, func(m mountpoint.Mount) bool { return m.ID == s.Mount.ID })
}

// run fails requests until a server has claimed the connection, the mount has ended, or stop is closed. The dead
// server must have closed its descriptors.
func (s *standby) run(stop <-chan struct{}) {
	defer unix.Close(s.conn)
	defer unix.Close(s.listener)
	resend(s.conn)
	buf := make([]byte, maxRequest)
	s.due = time.Now().Add(s.Delay)
	checked := time.Now()
	for !hasEnded(rejectQueued(s.conn, buf)) && !tasks.Closed(stop) {
		if time.Since(checked) >= unmountCheckPeriod {
			if !s.isMounted() || !s.hasCompany() {
				return
			}
			checked = time.Now()
		}
		events := []unix.PollFd{{Fd: int32(s.conn), Events: unix.POLLIN}}
		timeout := time.Until(s.due)
		if timeout <= 0 {
			if s.answer(buf) {
				return
			}
			events = append(events, unix.PollFd{Fd: int32(s.listener), Events: unix.POLLIN})
			timeout = unmountCheckPeriod
		}
		_, _ = unix.Poll(events, int(timeout.Milliseconds())+1)
	}
}

// answer handles one request, if a server has dialed, and reports whether that server now has the connection.
func (s *standby) answer(buf []byte) (claimed bool) {
	socket, ok := mountpoint.AcceptStandby(s.listener)
	if !ok {
		return false
	}
	defer unix.Close(socket)
	request, _ := receive(socket, 0)
	switch request.name {
	case requestAwait:
		_ = send(socket, message{conn: -1})
	case requestClaim:
		_ = rejectQueued(s.conn, buf) // the FORGET requests for the inodes that Claim has pruned
		return send(socket, message{conn: s.conn, state: s.State}) == nil
	}
	return false
}
