package mount

import (
	"context"
	"encoding/json"
	"io"
	"os"

	"golang.org/x/sys/unix"

	"dfs/internal/api/control"
	"dfs/internal/leaf/errs"
)

// Reload holds the callbacks that the live upgrade of a node or a client needs from the main program.
type Reload struct {
	// Check fails if the binary now installed at this one's path cannot take over. It returns the encoding
	// for Host.HandOver.
	Check func(ctx context.Context) (handover int, _ error)
	// Installed describes that binary. It is cheap while the binary stays the same, and may be nil.
	Installed func(ctx context.Context) control.Installed
	// Exec executes the new binary. It returns only on failure.
	Exec func(u *Upgrade) error
}

// Examine calls r.Installed, if there is one. r may be nil.
func (r *Reload) Examine(ctx context.Context) control.Installed {
	if r == nil || r.Installed == nil {
		return control.Installed{}
	}
	return r.Installed(ctx)
}

// OwnHandover is the encoding for Host.HandOver if the same binary continues.
const OwnHandover = 0

// An Upgrade is what a process passes to the next binary in a live upgrade.
type Upgrade struct {
	Incarnation uint32    // the one that made the mount, and owns its locks
	Mount       *Handover // nil without a mount
	Port        *os.File  // a node's listening socket for peers, or nil
}

// Close closes the descriptors, which aborts the mount. s may be nil.
func (s *Upgrade) Close() {
	if s == nil {
		return
	}
	if s.Mount != nil {
		_ = unix.Close(s.Mount.Connection)
		s.Mount = nil
	}
	if s.Port != nil {
		_ = s.Port.Close()
		s.Port = nil
	}
}

// execState is the JSON form of an Upgrade; its field names are shared between releases. Life
// is the mount's incarnation. The other fields are file descriptors, or -1.
type execState struct {
	Life  uint32
	Port  int
	Mount int
	State int // memfd with the mount's serialized state
}

// Pass makes the descriptors survive execve(2), and returns the argument for Inherit. The caller
// must call undo if the exec fails.
func (s *Upgrade) Pass() (text string, undo func(), err error) {
	p := execState{Life: s.Incarnation, Port: -1, Mount: -1, State: -1}
	if s.Port != nil {
		p.Port = int(s.Port.Fd())
	}
	if s.Mount != nil {
		p.Mount = s.Mount.Connection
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
	if s.Mount != nil {
		err = writeAll(p.State, s.Mount.State)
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

// Inherit reconstructs an Upgrade from the text that Pass returned in the previous binary.
func Inherit(text string) (*Upgrade, error) {
	p := execState{Port: -1, Mount: -1, State: -1}
	if err := json.Unmarshal([]byte(text), &p); err != nil {
		return nil, errs.Wrap(errs.Corrupt, err, "decode the upgrade state")
	}
	s := &Upgrade{Incarnation: p.Life}
	if p.Port >= 0 {
		unix.CloseOnExec(p.Port)
		s.Port = os.NewFile(uintptr(p.Port), "port")
	}
	if p.Mount < 0 {
		return s, nil
	}
	unix.CloseOnExec(p.Mount)
	s.Mount = &Handover{Connection: p.Mount}
	state := os.NewFile(uintptr(p.State), "state")
	if state == nil {
		s.Close()
		return nil, errs.New(errs.Corrupt, "the previous binary passed a mount without its state")
	}
	defer state.Close()
	size, err := state.Seek(0, io.SeekEnd)
	if err == nil {
		s.Mount.State = make([]byte, size)
		_, err = state.ReadAt(s.Mount.State, 0)
	}
	if err != nil {
		s.Close()
		return nil, errs.Wrap(errs.IO, err, "read the upgrade state")
	}
	return s, nil
}
