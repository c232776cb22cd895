package node

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"slices"
	"strings"
	"time"

	"dfs/fusefs"
	"dfs/internal/errs"
	"dfs/internal/fabric/tcp"
	"dfs/internal/hint"

	"golang.org/x/sys/unix"
)

// A node can be replaced by another program while programs at its mount go on (ND8). One life ends with an Estate instead of unmounting, and the
// next one, in the same process, begins with it: after execve(2) most often, or in the old program if that fails.
//
// Meanwhile the node is away, as after any stop. Its port stays open, though nobody answers. So the others see that its process has not ended, and leave
// its programs their locks (processEnded); files without a name they keep for longer anyway. Where a program is not back in time, what may have
// been taken from it is, as from a node that was cut off (lockTaken).

// Reload is what it takes to replace a program.
type Reload struct {
	// Check fails if the program that lies where this one was started from cannot take over.
	Check func(ctx context.Context) error
	// Exec replaces this program. It returns only if that fails.
	Exec func(e *Estate) error
}

// Estate is what one life of a node leaves to the next.
type Estate struct {
	life  uint32           // in which the mount was made: locks belong to that
	mount *fusefs.Handover // nil if there is no mount, or somebody has taken it
	port  *os.File         // the socket at which the others look for the node, or nil
}

// cededMount ends a life that has left something.
type cededMount struct{ to *Estate }

func (*cededMount) Error() string { return "the node is to be replaced" }

// errCeding ends the service of a node whose mount pauses.
var errCeding = errors.New("the mount is left to another program")

const (
	calmPatience  = 20 * time.Second // with the others, before a pause
	pausePatience = 5 * time.Second  // with calls that are under way, and with the others
)

// Succession says in one line for each kind of Estate that this program takes over what a node with a configuration leaves. Who has another
// line leaves something else, or has settings with which a start may fail: they are not tried on a mount that is in use.
func Succession(c Config) (string, error) {
	c = c.withDefaults()
	if err := c.Validate(); err != nil {
		return "", adviseConfig(err)
	}
	id, err := readIdentity(c.Data)
	if err == nil {
		err = id.check(c)
	}
	if err != nil && !errors.Is(err, errs.NotFound) {
		return "", err
	}
	if c.Listen != "" {
		if err := checkSecure(c); err != nil {
			return "", err
		}
	}
	mounted := fmt.Sprintf("mount=%q allow_other=%v suid=%v dev=%v atime=%q cache=%v", c.Mount, *c.AllowOther, c.Suid, c.Dev, c.Atime, c.Cache > 0)
	return fmt.Sprintf("estate=%d format=%d cluster=%q id=%d data=%q listen=%q metrics=%q fabric=%q rdma_device=%q %s\n",
		fusefs.HandoverFormat, Format, c.Cluster, c.ID, c.Data, c.Listen, c.Metrics, c.Fabric, c.Device, mounted), nil
}

// CheckSuccession compares what another program says of its Succession with that of this one, which has the configuration c.
func CheckSuccession(c Config, theirs string) error {
	ours, err := Succession(c)
	if err != nil || slices.Contains(slices.Collect(strings.Lines(theirs)), ours) {
		return err
	}
	var differs []string
	has := strings.Fields(theirs)
	for _, word := range strings.Fields(ours) {
		if name, _, ok := strings.Cut(word, "="); ok && !slices.Contains(has, word) {
			differs = append(differs, name)
		}
	}
	return errs.New(errs.NotSupported, "the new program, or its configuration, cannot take over from this one: it differs in %s", strings.Join(differs, ", "))
}

// askToReload answers control.CommandReload. It returns when the mount pauses, or when the node goes on as it is, which is the error.
func (n *instance) askToReload(ctx context.Context) error {
	r := farewell{ctx, make(chan error, 1)}
	select {
	case n.reloads <- r:
	case <-ctx.Done():
		return errs.New(errs.Unavailable, "the node does not serve yet: %s", n.waitingFor())
	}
	return <-r.done
}

// pause has the programs at the mount wait for the next life. On an error they go on.
func (n *instance) pause(ctx context.Context, server *fusefs.Server) error {
	if n.reload == nil {
		return errs.New(errs.NotSupported, "this node cannot be replaced while it is in use")
	}
	err := n.links.allSpareLocks()
	if err == nil {
		err = n.reload.Check(ctx)
	}
	if err == nil {
		err = n.calm(ctx)
	}
	if err == nil && server != nil {
		ctx, cancel := context.WithTimeout(ctx, pausePatience)
		defer cancel()
		err = server.Pause(ctx)
	}
	if err != nil && hint.Of(err) == "" {
		err = hint.Add(err, "the node goes on as it was. To have the new program all the same, after which whoever has files open must open them again: systemctl restart dfs")
	}
	return err
}

// calm brings to the disks what would take time during a pause. The node would not go on as it was if the index did not find room.
func (n *instance) calm(ctx context.Context) error {
	if err := needFree(n.data.Path, indexRoom); err != nil {
		return hint.Add(err, "the node goes on as it was. Make room first; see: df -h")
	}
	ctx, cancel := context.WithTimeout(ctx, calmPatience)
	defer cancel()
	if err := n.engine.Sync(ctx); err != nil {
		return errs.Wrap(errs.Unavailable, err, "the other nodes are needed for that")
	}
	return n.index.Flush()
}

// cede returns what this life leaves, once the engine has ended.
func (n *instance) cede(listener net.Listener) (*Estate, error) {
	n.log.Info("the node is being replaced", "mount", n.cfg.Mount)
	e := &Estate{life: n.mountedIn}
	if server := n.mounted.Load(); server != nil {
		h, err := server.HandOver()
		if err != nil {
			return nil, err
		}
		e.mount = &h
	}
	if listener == nil {
		return e, nil
	}
	var err error
	if e.port, err = tcp.DupListener(listener); err != nil {
		e.end()
		return nil, errs.Wrap(errs.IO, err, "keep the port")
	}
	return e, nil
}

// end closes what nobody has taken: a mount ends with that.
func (e *Estate) end() {
	if e == nil {
		return
	}
	if e.mount != nil {
		unix.Close(e.mount.Connection)
		e.mount = nil
	}
	if e.port != nil {
		_ = e.port.Close()
		e.port = nil
	}
}

func (e *Estate) hasMount() bool { return e != nil && e.mount != nil }

// listen listens for the other nodes, at the port that was kept if there is one.
func (e *Estate) listen(address string) (net.Listener, error) {
	if e == nil || e.port == nil {
		return tcp.Listen(address)
	}
	defer func() {
		_ = e.port.Close()
		e.port = nil
	}()
	return tcp.ListenFile(e.port)
}

// takeOver takes the mount of an Estate, before the engine begins. If that fails the mount has ended, and there will be a new one.
func (n *instance) takeOver() error {
	if !n.estate.hasMount() {
		return nil
	}
	h := *n.estate.mount
	n.estate.mount = nil
	var err error
	if n.taken, err = fusefs.TakeOver(n.mountConfig(), h); err == nil {
		return nil
	}
	n.log.Error("the mount ends; who uses it has to open it again", "mount", n.cfg.Mount, "err", err)
	n.mountedIn, n.store.life = n.data.Incarnation, n.data.Incarnation
	return n.cover()
}

// goOn serves a mount that was taken over, if there is one. Until there is a view its programs wait, as they do whenever there is none.
func (n *instance) goOn() *fusefs.Server {
	server := n.taken
	if server != nil {
		n.taken = nil
		n.mounted.Store(server)
		server.Continue()
	}
	return server
}

// giveUp ends a mount that was taken over, if the node came to its end before it could serve that.
func (n *instance) giveUp() {
	if n.taken != nil {
		n.log.Warn("the mount ends; who uses it has to open it again", "mount", n.cfg.Mount)
		n.taken.GiveUp()
		n.taken = nil
	}
}

// passed is an Estate on its way to another program, with descriptors, which are -1 where there is nothing.
type passed struct {
	Life  uint32
	Port  int
	Mount int
	State int // a file in memory, which has that of the Handover
}

// Pass readies an Estate for execve(2), and returns what Inherit takes. If that comes to nothing, undo is to be called.
func (e *Estate) Pass() (text string, undo func(), err error) {
	p := passed{Life: e.life, Port: -1, Mount: -1, State: -1}
	if e.port != nil {
		p.Port = int(e.port.Fd())
	}
	if e.mount != nil {
		p.Mount = e.mount.Connection
		if p.State, err = unix.MemfdCreate("dfs", unix.MFD_CLOEXEC); err != nil {
			return "", func() {}, errs.Wrap(errs.IO, err, "make a file in memory")
		}
	}
	all := []int{p.Port, p.Mount, p.State}
	undo = func() {
		for _, fd := range all {
			unix.CloseOnExec(fd)
		}
		unix.Close(p.State)
	}
	if e.mount != nil {
		err = writeAll(p.State, e.mount.State)
	}
	for _, fd := range all {
		if fd >= 0 && err == nil {
			_, err = unix.FcntlInt(uintptr(fd), unix.F_SETFD, 0)
		}
	}
	if err != nil {
		undo()
		return "", func() {}, errs.Wrap(errs.IO, err, "pass the mount on")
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

// Inherit returns the Estate that another program has passed to this one.
func Inherit(text string) (*Estate, error) {
	p := passed{Port: -1, Mount: -1, State: -1}
	if err := json.Unmarshal([]byte(text), &p); err != nil {
		return nil, errs.Wrap(errs.Corrupt, err, "what another program has left is not understood")
	}
	e := &Estate{life: p.Life}
	if p.Port >= 0 {
		unix.CloseOnExec(p.Port)
		e.port = os.NewFile(uintptr(p.Port), "port")
	}
	if p.Mount < 0 {
		return e, nil
	}
	unix.CloseOnExec(p.Mount)
	e.mount = &fusefs.Handover{Connection: p.Mount}
	state := os.NewFile(uintptr(p.State), "state")
	if state == nil {
		e.end()
		return nil, errs.New(errs.Corrupt, "another program has left a mount, and nothing about it")
	}
	defer state.Close()
	size, err := state.Seek(0, io.SeekEnd)
	if err == nil {
		e.mount.State = make([]byte, size)
		_, err = state.ReadAt(e.mount.State, 0)
	}
	if err != nil {
		e.end()
		return nil, errs.Wrap(errs.IO, err, "read what another program has left")
	}
	return e, nil
}
