package node

import (
	"encoding/json"
	"io"
	"net"
	"os"

	"golang.org/x/sys/unix"

	"dfs/internal/fabric/tcp"
	"dfs/internal/leaf/errs"
	"dfs/internal/node/mount"
)

// UpgradeState is the state that one incarnation passes to the next in a live upgrade or a repair.
type UpgradeState struct {
	incarnation uint32          // incarnation that created the mount and owns its locks
	mount       *mount.Handover // nil without a mount, or once it is held
	held        mount.Held      // the mount, from the start of an incarnation until one serves
	port        *os.File        // listening socket for peers, or nil
}

// close closes the descriptors that were not taken over, which aborts the mount. s may be nil.
func (s *UpgradeState) close() {
	if s == nil {
		return
	}
	if s.mount != nil {
		_ = unix.Close(s.mount.Connection)
		s.mount = nil
	}
	if s.held != nil {
		s.held.Abort()
		s.held = nil
	}
	if s.port != nil {
		_ = s.port.Close()
		s.port = nil
	}
}

func (s *UpgradeState) hasMount() bool { return s != nil && (s.mount != nil || s.held != nil) }

// hold makes the mount wait until an incarnation serves, which may not be the next one if that needs a
// repair. If it fails, the mount is aborted. s may be nil.
func (s *UpgradeState) hold(mounter mount.Mounter, c Config) (err error) {
	if s != nil && s.mount != nil {
		s.held, err = mounter.Hold(c, *s.mount)
		s.mount = nil
	}
	return err
}

// listen returns the inherited listener if there is one, and otherwise listens on address. The inherited
// port stays open until the node serves, because peers fence a node whose port is closed.
func (s *UpgradeState) listen(address string) (net.Listener, error) {
	if s == nil || s.port == nil {
		return tcp.Listen(address)
	}
	return tcp.ListenFile(s.port)
}

// execState is the JSON form of an UpgradeState; its field names are shared between releases. Life
// is the mount's incarnation. The other fields are file descriptors, or -1.
type execState struct {
	Life  uint32
	Port  int
	Mount int
	State int // memfd with the mount's serialized state
}

// Pass makes the descriptors survive execve(2), and returns the argument for Inherit. The caller
// must call undo if the exec fails.
func (s *UpgradeState) Pass() (text string, undo func(), err error) {
	p := execState{Life: s.incarnation, Port: -1, Mount: -1, State: -1}
	if s.port != nil {
		p.Port = int(s.port.Fd())
	}
	if s.mount != nil {
		p.Mount = s.mount.Connection
		if p.State, err = unix.MemfdCreate("dfs", unix.MFD_CLOEXEC); err != nil {
			return "", func() {}, errs.Wrap(errs.IO, err, "create a memfd")
		}
	}
	all := []int{p.Port, p.Mount, p.State}
	undo = func() {
		for _, fd := range all {
			unix.CloseOnExec(fd)
		}
		unix.Close(p.State)
	}
	if s.mount != nil {
		err = writeAll(p.State, s.mount.State)
	}
	for _, fd := range all {
		if fd >= 0 && err == nil {
			_, err = unix.FcntlInt(uintptr(fd), unix.F_SETFD, 0)
		}
	}
	if err != nil {
		undo()
		return "", func() {}, errs.Wrap(errs.IO, err, "pass the mount to the new binary")
	}
	b, err := json.Marshal(p)
	return string(b), undo, err
}

func writeAll(fd int, b []byte) error {
	for len(b) > 0 {
		n, err := unix.Write(fd, b)
		if err != nil && err != unix.EINTR {
			return err
		}
		b = b[max(n, 0):]
	}
	return nil
}

// Inherit reconstructs an UpgradeState from the text that Pass returned in the previous binary.
func Inherit(text string) (*UpgradeState, error) {
	p := execState{Port: -1, Mount: -1, State: -1}
	if err := json.Unmarshal([]byte(text), &p); err != nil {
		return nil, errs.Wrap(errs.Corrupt, err, "decode the upgrade state")
	}
	s := &UpgradeState{incarnation: p.Life}
	if p.Port >= 0 {
		unix.CloseOnExec(p.Port)
		s.port = os.NewFile(uintptr(p.Port), "port")
	}
	if p.Mount < 0 {
		return s, nil
	}
	unix.CloseOnExec(p.Mount)
	s.mount = &mount.Handover{Connection: p.Mount}
	state := os.NewFile(uintptr(p.State), "state")
	if state == nil {
		s.close()
		return nil, errs.New(errs.Corrupt, "the previous binary passed a mount without its state")
	}
	defer state.Close()
	size, err := state.Seek(0, io.SeekEnd)
	if err == nil {
		s.mount.State = make([]byte, size)
		_, err = state.ReadAt(s.mount.State, 0)
	}
	if err != nil {
		s.close()
		return nil, errs.Wrap(errs.IO, err, "read the upgrade state")
	}
	return s, nil
}
