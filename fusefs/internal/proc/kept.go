package proc

import (
	"sync"
	"time"

	"golang.org/x/sys/unix"
)

// A keptFile is one of the files of threads that are read for request after request. Opening it costs several
// times as much as reading it, so it stays open for a moment. Each read has the current contents.
type keptFile struct {
	name  string
	slots [32]keptSlot // by thread ID; a collision costs an open
}

type keptSlot struct {
	mu     sync.Mutex
	thread uint32 // 0 unless fd is open
	fd     int
	timer  *time.Timer
	buf    []byte
}

// keepFor is how long a descriptor stays open.
const keepFor = 100 * time.Millisecond

var (
	syscallFile, statusFile = keptFile{name: "syscall"}, keptFile{name: "status"}
	statFile, memoryFile    = keptFile{name: "stat"}, keptFile{name: "statm"}
	schedulerFile           = keptFile{name: "schedstat"}
)

// read returns the file of a thread, or "" if it cannot be read.
func (f *keptFile) read(thread uint32) string {
	if thread == 0 {
		return ""
	}
	s := &f.slots[thread%uint32(len(f.slots))]
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.thread == thread {
		if text := s.readLocked(); text != "" { // otherwise another thread may have the ID by now
			return text
		}
	}
	s.closeLocked()
	fd, err := unix.Open(dirOf(thread)+"/"+f.name, unix.O_RDONLY|unix.O_CLOEXEC, 0)
	if err != nil {
		return ""
	}
	s.thread = thread
	s.fd = fd
	s.timer = time.AfterFunc(keepFor, func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.closeLocked()
	})
	return s.readLocked()
}

func (s *keptSlot) readLocked() string {
	for {
		if len(s.buf) > 0 {
			if n, _ := unix.Pread(s.fd, s.buf, 0); n < len(s.buf) {
				return string(s.buf[:max(n, 0)])
			}
		}
		s.buf = make([]byte, max(2*len(s.buf), 2048)) // a list of groups can be long
	}
}

func (s *keptSlot) closeLocked() {
	if s.thread != 0 {
		s.timer.Stop()
		unix.Close(s.fd)
		s.thread = 0
	}
}
