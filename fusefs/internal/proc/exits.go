package proc

import (
	"encoding/binary"
	"os"
	"runtime"
	"sync"

	"golang.org/x/sys/unix"
)

// Watch implements losses.Caller.Watch.
func (Threads) Watch(process uint32) (failed func() bool) {
	if pidfdKeepsStatus() {
		return watchPidfd(process)
	}
	return watchEvents(process)
}

// SeesExits reports whether Threads.Watch can tell how a process ends.
var SeesExits = sync.OnceValue(func() bool { return Threads{}.Watch(uint32(os.Getpid())) != nil })

// watchPidfd is Watch for kernels that keep the exit status for a pidfd; see PIDFD_INFO_EXIT.
func watchPidfd(process uint32) (failed func() bool) {
	fd, err := unix.PidfdOpen(int(process), 0)
	if err != nil {
		return nil
	}
	pidfd := os.NewFile(uintptr(fd), "pidfd") // the garbage collector closes it
	return func() bool {
		defer runtime.KeepAlive(pidfd)
		info := unix.PidfdInfo{Mask: unix.PIDFD_INFO_EXIT}
		err := unix.IoctlPidfdInfo(fd, &info)
		return err != nil || info.Mask&unix.PIDFD_INFO_EXIT != 0 && info.Exit_code != 0
	}
}

// pidfdKeepsStatus reports whether the kernel has PIDFD_INFO_EXIT. Linux 6.13 and 6.14 have the ioctl without
// that part, and only a task that has ended shows the difference. So pidfdKeepsStatus lets a thread end.
var pidfdKeepsStatus = sync.OnceValue(func() bool {
	fd, err := pidfdOfEndingThread()
	if err != nil {
		return false
	}
	defer unix.Close(fd)
	for failures := 0; failures < 2; { // a call that races with the end of the thread fails on any kernel
		info := unix.PidfdInfo{Mask: unix.PIDFD_INFO_EXIT}
		if unix.IoctlPidfdInfo(fd, &info) != nil {
			failures++
		} else if info.Mask&unix.PIDFD_INFO_EXIT != 0 {
			return true
		}
		_, _ = unix.Poll([]unix.PollFd{{Fd: int32(fd)}}, 1) // POLLHUP says that the thread is gone
	}
	return false
})

// pidfdOfEndingThread returns a pidfd of a thread of this process that is about to end.
func pidfdOfEndingThread() (fd int, err error) {
	var thread sync.WaitGroup
	thread.Go(func() {
		runtime.LockOSThread() // so the thread ends with the goroutine
		if unix.Gettid() == unix.Getpid() {
			defer runtime.UnlockOSThread() // the main thread would not end
			fd, err = pidfdOfEndingThread()
			return
		}
		fd, err = unix.PidfdOpen(unix.Gettid(), pidfdThread)
	})
	thread.Wait()
	return fd, err
}

// The process events connector sends a netlink message whenever a thread ends; see Linux's linux/cn_proc.h. A message
// is a struct nlmsghdr, a struct cn_msg and a struct proc_event.
const (
	procConnector = 1 // CN_IDX_PROC, and also CN_VAL_PROC

	listenToEvents = 1 // PROC_CN_MCAST_LISTEN
	ignoreEvents   = 2 // PROC_CN_MCAST_IGNORE

	answerEvent = 0       // PROC_EVENT_NONE, the answer to listenToEvents
	exitEvent   = 1 << 31 // PROC_EVENT_EXIT

	connectorAt = unix.SizeofNlMsghdr
	eventAt     = connectorAt + 20 // begins with the kind of the event
	errnoAt     = eventAt + 16     // in an answerEvent
	processAt   = eventAt + 20     // in an exitEvent
	statusAt    = eventAt + 24     // in an exitEvent
	eventEnd    = statusAt + 4
)

// watchEvents is Watch for older kernels. The connector needs CAP_NET_ADMIN, and the initial namespaces.
//
// The kernel wakes the parent of a process just before it sends the event. So the next command of a script can
// find that the process has not failed yet, and then gets one more error.
func watchEvents(process uint32) (failed func() bool) {
	w, err := newExitWatch(process)
	if err != nil {
		return nil
	}
	runtime.AddCleanup(w, func(socket int) {
		_ = tellConnector(socket, ignoreEvents) // or the kernel would go on making events for nobody
		unix.Close(socket)
	}, w.socket)
	return w.hasFailed
}

// An exitWatch has a socket that gets a message when a thread of one process ends with a status other than 0.
type exitWatch struct {
	socket int
	failed bool
}

func newExitWatch(process uint32) (_ *exitWatch, err error) {
	socket, err := unix.Socket(unix.AF_NETLINK, unix.SOCK_DGRAM|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC,
		unix.NETLINK_CONNECTOR)
	if err != nil {
		return nil, err
	}
	defer func() {
		if err != nil {
			unix.Close(socket)
		}
	}()
	if err := filterEvents(socket, process, true); err != nil {
		return nil, err
	}
	if err := unix.Bind(socket, &unix.SockaddrNetlink{Family: unix.AF_NETLINK, Groups: procConnector}); err != nil {
		return nil, err
	}
	if err := tellConnector(socket, listenToEvents); err != nil {
		return nil, err
	}
	// The kernel has answered by now, unless it ignores this process because of its namespaces.
	var answer [eventEnd]byte
	if _, err := unix.Read(socket, answer[:]); err != nil {
		return nil, err
	}
	if errno := binary.NativeEndian.Uint32(answer[errnoAt:]); errno != 0 {
		return nil, unix.Errno(errno)
	}
	return &exitWatch{socket: socket}, filterEvents(socket, process, false)
}

func (w *exitWatch) hasFailed() bool {
	defer runtime.KeepAlive(w)
	for !w.failed {
		var message [eventEnd]byte
		if _, err := unix.Read(w.socket, message[:]); err != nil {
			break
		}
		w.failed = binary.NativeEndian.Uint32(message[eventAt:]) == exitEvent
	}
	return w.failed
}

// filterEvents makes the kernel drop all events but the failures of a process and, with answers, each answerEvent.
// Nobody reads the socket for a long time, and other events would fill it.
func filterEvents(socket int, process uint32, answers bool) error {
	const load, equals, result = unix.BPF_LD | unix.BPF_W | unix.BPF_ABS, unix.BPF_JMP | unix.BPF_JEQ, unix.BPF_RET
	keepAnswer := uint32(0)
	if answers {
		keepAnswer = eventEnd
	}
	// Jt and Jf count the instructions to skip. A result is the number of bytes to keep.
	program := []unix.SockFilter{
		{Code: load, K: eventAt},
		{Code: equals, K: answerEvent, Jf: 1},
		{Code: result, K: keepAnswer},
		{Code: equals, K: asLoaded(exitEvent), Jf: 5},
		{Code: load, K: processAt},
		{Code: equals, K: asLoaded(process), Jf: 3},
		{Code: load, K: statusAt},
		{Code: equals, K: 0, Jt: 1},
		{Code: result, K: eventEnd},
		{Code: result, K: 0},
	}
	return unix.SetsockoptSockFprog(socket, unix.SOL_SOCKET, unix.SO_ATTACH_FILTER,
		&unix.SockFprog{Len: uint16(len(program)), Filter: &program[0]})
}

// asLoaded returns what a filter sees of a number in a message. Filters load words in network byte order.
func asLoaded(n uint32) uint32 {
	return binary.BigEndian.Uint32(binary.NativeEndian.AppendUint32(nil, n))
}

// tellConnector sends listenToEvents or ignoreEvents.
func tellConnector(socket int, request uint32) error {
	var message [eventAt + 4]byte
	binary.NativeEndian.PutUint32(message[0:], uint32(len(message)))
	binary.NativeEndian.PutUint16(message[4:], unix.NLMSG_DONE)
	binary.NativeEndian.PutUint32(message[connectorAt:], procConnector)
	binary.NativeEndian.PutUint32(message[connectorAt+4:], procConnector)
	binary.NativeEndian.PutUint16(message[connectorAt+16:], 4) // the length of the request
	binary.NativeEndian.PutUint32(message[eventAt:], request)
	return unix.Sendto(socket, message[:], 0, &unix.SockaddrNetlink{Family: unix.AF_NETLINK})
}
