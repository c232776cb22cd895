package fusefs

import (
	"context"
	crand "crypto/rand"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"sync"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"dfs/internal/api/mountcall"
	"dfs/internal/fs/command"
	"dfs/internal/fs/state"
	"dfs/internal/leaf/ids"
)

// This file is the mount's side of the proofs that package mountcall describes. The kernel checks a system
// call on a probe like any other, so a request that arrives here shows that the caller has passed the check.

// A proof collects what the caller of one call has shown.
type proof struct {
	token  string
	call   context.Context
	dir    nodeID // of the call
	owner  fuse.Owner
	sender state.Credentials

	mu       sync.Mutex
	probes   int
	caps     uint64
	groups   []uint32
	writable bool // the caller has opened a probe for writing
	// readOnly means that a group was shown by reading alone, which CAP_DAC_READ_SEARCH allows for any group.
	readOnly bool
}

// maxProbes bounds the lookups for one proof. It allows for about as many groups.
const maxProbes = 4096

// A probe is a node that exists only for a proof.
type probe struct {
	*proof
	kind string // mountcall.ProbeOwn, ProbeClosed, ProbeDir or a group ID
	attr fuse.Attr
}

// proofTable holds the proofs and probes of the calls in progress. The zero value is ready to use.
type proofTable struct {
	byToken sync.Map // of *proof
	byNode  sync.Map // of *probe
}

// begin starts a proof, which lasts until call ends.
func (t *proofTable) begin(call context.Context, caller *state.Caller, dir nodeID) *proof {
	p := &proof{token: mountcall.ProbePrefix + crand.Text(), call: call, dir: dir, sender: caller.Sender()}
	p.owner.Uid, p.owner.Gid = caller.Owner()
	t.byToken.Store(p.token, p)
	context.AfterFunc(call, func() { t.byToken.Delete(p.token) })
	return p
}

// complete fills in what /proc has not shown of a caller.
func (p *proof) complete(c *command.Caller) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if !c.Creds.Identified && p.sender.Identified {
		c.Creds = p.sender
		c.Creds.Groups = slices.Concat(p.groups, p.sender.Groups)
		c.Creds.Caps = p.caps
		c.Creds.Override = c.Creds.Capable(unix.CAP_DAC_OVERRIDE) || c.Creds.Capable(unix.CAP_DAC_READ_SEARCH)
	}
	switch {
	case c.ReadOnly != command.ErrUnknownMount || !c.Creds.Identified:
	case p.writable && !p.readOnly:
		c.ReadOnly = nil
	default:
		c.ReadOnly = errReadOnlyMount
	}
}

// newProbe returns a probe of a kind, or nil.
func (p *proof) newProbe(kind string) *probe {
	// No container maps this ID, so only the capabilities of the initial user namespace apply to its files.
	nobody := uint32(ids.UnknownUID - 1)
	if p.owner.Uid == nobody {
		nobody--
	}
	a := fuse.Attr{Ino: probeTag | rand.Uint64()>>3, Nlink: 1, Owner: fuse.Owner{Uid: nobody, Gid: nobody}}
	switch gid, err := strconv.ParseUint(kind, 10, 32); {
	case kind == mountcall.ProbeOwn:
		a.Mode = unix.S_IFREG | 0o600
		a.Owner = p.owner
	case kind == mountcall.ProbeClosed:
		a.Mode = unix.S_IFREG
	case kind == mountcall.ProbeDir:
		a.Mode = unix.S_IFDIR | 0o333
	case err == nil:
		a.Mode = unix.S_IFREG | 0o060
		a.Gid = uint32(gid)
	default:
		return nil
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.probes++
	if p.probes > maxProbes {
		return nil
	}
	return &probe{p, kind, a}
}

// statusProbed refuses a request once it has been noted, so probes never change and are never open.
const statusProbed = fuse.Status(unix.ECANCELED)

// grant notes a capability if shown is set. Only probes that do not belong to the caller can show one.
func (p *probe) grant(capability int, shown bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if shown && (p.kind == mountcall.ProbeClosed || p.kind == mountcall.ProbeDir) {
		p.caps |= 1 << capability
	}
}

// opened notes an open(2).
func (p *probe) opened(write bool) {
	p.grant(unix.CAP_DAC_READ_SEARCH, true)
	p.grant(unix.CAP_DAC_OVERRIDE, write)
	p.mu.Lock()
	defer p.mu.Unlock()
	p.writable = p.writable || write
	if isGroup := p.attr.Mode&0o060 != 0; isGroup && !slices.Contains(p.groups, p.attr.Gid) {
		p.groups = append(p.groups, p.attr.Gid)
		p.readOnly = p.readOnly || !write
	}
}

// withProbes serves the requests for probes, and passes all others on. It notes only requests of the exact
// form that a command sends, so that no privileged program can be led to give the proof for another.
type withProbes struct{ *filesystem }

// probeOf returns the probe that a request is about, or nil.
func (f withProbes) probeOf(h *fuse.InHeader) *probe {
	if h.NodeId>>61 != probeTag>>61 {
		return nil
	}
	found, _ := f.calls.proofs.byNode.Load(h.NodeId)
	if p, ok := found.(*probe); ok && (h.Uid == p.owner.Uid || !p.sender.Identified) {
		return p
	}
	return nil
}

// Lookup makes a new probe for each lookup of its name.
func (f withProbes) Lookup(cancel <-chan struct{}, h *fuse.InHeader, name string, out *fuse.EntryOut) fuse.Status {
	if !strings.HasPrefix(name, mountcall.ProbePrefix) {
		return f.filesystem.Lookup(cancel, h, name, out)
	}
	proofs := &f.calls.proofs
	token, kind, _ := strings.Cut(name, ".")
	found, ok := proofs.byToken.Load(token)
	if !ok {
		return f.filesystem.Lookup(cancel, h, name, out)
	}
	p := found.(*proof).newProbe(kind)
	if p == nil || p.dir != nodeID(h.NodeId) {
		return fuse.ENOENT
	}
	proofs.byNode.Store(p.attr.Ino, p)
	context.AfterFunc(p.call, func() { proofs.byNode.Delete(p.attr.Ino) })
	*out = fuse.EntryOut{NodeId: p.attr.Ino, Attr: p.attr}
	return fuse.OK
}

// GetAttr gives the kernel the attributes to check.
func (f withProbes) GetAttr(cancel <-chan struct{}, in *fuse.GetAttrIn, out *fuse.AttrOut) fuse.Status {
	p := f.probeOf(&in.InHeader)
	if p == nil {
		return f.filesystem.GetAttr(cancel, in, out)
	}
	*out = fuse.AttrOut{Attr: p.attr}
	return fuse.OK
}

// Open shows a group, a writable mount, or a capability that overrides modes.
func (f withProbes) Open(cancel <-chan struct{}, in *fuse.OpenIn, out *fuse.OpenOut) fuse.Status {
	p := f.probeOf(&in.InHeader)
	if p == nil {
		return f.filesystem.Open(cancel, in, out)
	}
	if in.Flags&mountcall.ProbeFlags == mountcall.ProbeFlags {
		p.opened(in.Flags&unix.O_ACCMODE == unix.O_RDWR)
	}
	return statusProbed
}

// SetAttr shows the capabilities that chown(2) and chmod(2) take.
func (f withProbes) SetAttr(cancel <-chan struct{}, in *fuse.SetAttrIn, out *fuse.AttrOut) fuse.Status {
	p := f.probeOf(&in.InHeader)
	if p == nil {
		return f.filesystem.SetAttr(cancel, in, out)
	}
	uid, chown := in.GetUID()
	mode, chmod := in.GetMode()
	p.grant(unix.CAP_CHOWN, chown && uid == mountcall.ProbeUID)
	p.grant(unix.CAP_FOWNER, chmod && mode|unix.S_ISGID == mountcall.ProbeMode)
	p.grant(unix.CAP_FSETID, chmod && mode == mountcall.ProbeMode) // otherwise the kernel clears the bit
	return statusProbed
}

// GetXAttr shows CAP_SYS_ADMIN.
func (f withProbes) GetXAttr(cancel <-chan struct{}, h *fuse.InHeader, attr string, dest []byte) (uint32, fuse.Status) {
	p := f.probeOf(h)
	if p == nil {
		return f.filesystem.GetXAttr(cancel, h, attr, dest)
	}
	p.grant(unix.CAP_SYS_ADMIN, attr == mountcall.ProbeXattr)
	return 0, fuse.ENODATA
}

// SetXAttr shows CAP_SETFCAP.
func (f withProbes) SetXAttr(cancel <-chan struct{}, in *fuse.SetXAttrIn, attr string, data []byte) fuse.Status {
	p := f.probeOf(&in.InHeader)
	if p == nil {
		return f.filesystem.SetXAttr(cancel, in, attr, data)
	}
	p.grant(unix.CAP_SETFCAP, attr == "security.capability" && in.Size > 0) // anybody may set an empty one
	return statusProbed
}

// Mknod shows CAP_MKNOD.
func (f withProbes) Mknod(cancel <-chan struct{}, in *fuse.MknodIn, name string, out *fuse.EntryOut) fuse.Status {
	p := f.probeOf(&in.InHeader)
	if p == nil {
		return f.filesystem.Mknod(cancel, in, name, out)
	}
	p.grant(unix.CAP_MKNOD, in.Mode&unix.S_IFMT == unix.S_IFCHR && in.Rdev != 0) // 0 is a whiteout
	return statusProbed
}
