package mount

import (
	"context"
	"encoding/json"
	"io"
	"os"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
)

// Reload holds the callbacks that the live upgrade of a node or a client needs from the main program.
type Reload struct {
	// Check fails if the binary now installed at this one's path cannot take over.
	Check func(ctx context.Context) error
	// Exec executes the new binary. It returns only on failure.
	Exec func(u *Upgrade) error
}

// CheckFingerprint fails with errs.NotSupported unless one of the lines in theirs, which a new binary has
// printed, is ours. A line has the form "name=value ...", and lists what a live upgrade must not change.
// restart tells the operator how to restart the process, which the hint advises only if it would come back.
func CheckFingerprint(ours, theirs, restart string) error {
	if slices.Contains(slices.Collect(strings.Lines(theirs)), ours) {
		return nil
	}
	var differs []string
	has := strings.Fields(theirs)
	for _, word := range strings.Fields(ours) {
		if name, _, ok := strings.Cut(word, "="); ok && !slices.Contains(has, word) {
			differs = append(differs, name)
		}
	}
	err := errs.New(errs.NotSupported, "the new binary or its configuration cannot take over: it differs in %s",
		strings.Join(differs, ", "))
	if slices.ContainsFunc(differs, func(name string) bool { return slices.Contains(storedSettings, name) }) {
		return hint.Add(err, "nothing has changed, but the process would not come back from a restart: "+
			"undo that change, or install the running version again")
	}
	if slices.Contains(differs, "listen") {
		restart += "; if the other nodes must dial a new address, see dfs node move --help first"
	}
	return hint.Add(err, "nothing has changed. To apply the change, which invalidates open files, wait until "+
		"dfs status says ok, and then %s", restart)
}

// storedSettings are the parts of a fingerprint that must match the data directory.
var storedSettings = []string{"format", "cluster", "id", "data"}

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
