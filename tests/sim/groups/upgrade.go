package groups

import (
	"context"
	"fmt"
	"slices"
	"time"

	"dfs/internal/api/control"
	"dfs/internal/fs/contents"
	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/internal/node/upgrade"
	"dfs/views"
)

// The two releases of a run with upgrades. All other runs have only the next one. The two formats have the same
// rules for most operations, but the recorder notes by which rules each operation is applied. And it treats every
// operation that a mount submits under the next format as a new kind of operation, which the old release cannot decode.
const (
	oldFormat  = dataformat.First
	nextFormat = dataformat.Current
)

var (
	oldRelease  = dataformat.Range{Oldest: dataformat.Oldest, Newest: oldFormat}
	nextRelease = dataformat.Range{Oldest: dataformat.Oldest, Newest: nextFormat}
)

// An installation is the binary and the identity on a machine. Both outlast a power failure.
type installation struct {
	installed dataformat.Range
	promised  dataformat.Format
}

// Promised implements upgrade.Identity.
func (m *machine) Promised() dataformat.Format { return m.promised }

// A promiser is the upgrade.Identity of a process.
type promiser struct{ *process }

// Promise implements upgrade.Identity. It takes as long as a sync, during which the process may be killed.
func (p promiser) Promise(f dataformat.Format) error {
	p.sleep(p.c.delay(p.c.sync))
	p.c.note(p.id, "promises format %d", f)
	p.promised = f
	return nil
}

// upgrades is the operator who installs the next release, goes back, and finalizes.
type upgrades struct {
	*scenario
	downgrades, refusedStarts, refusedFinalizations int
	finalizedEarly                                  bool // the next format was used before the faults ended
}

// useUpgrades makes the machines of a run change their releases.
func (s *scenario) useUpgrades() *scenario {
	u := &upgrades{scenario: s}
	s.upgrades = u
	s.finalizes = true
	for _, m := range s.machines {
		m.installation = installation{installed: oldRelease, promised: oldFormat}
		if s.rng.IntN(4) > 0 { // the run is too short for the whole of a rolling upgrade
			m.installed = nextRelease
		}
	}
	s.repeat(s.duration/8, u.install)
	s.repeat(s.duration/8, u.finalize)
	s.after(s.duration, u.finish)
	return s
}

// install replaces the binary on some machine, and restarts the process.
func (u *upgrades) install() {
	if u.now() < u.quietUntil {
		return
	}
	if i := slices.IndexFunc(u.nodes, func(id ids.NodeID) bool { return u.node(id).installed == oldRelease }); i >= 0 {
		u.restartWith(u.node(u.nodes[i]), nextRelease)
	} else if m := pick(u.rng, u.machines...); u.rng.IntN(4) == 0 {
		u.restartWith(m, pick(u.rng, oldRelease, nextRelease))
	}
}

func (u *upgrades) restartWith(m *machine, release dataformat.Range) {
	if m.installed == release || slices.Contains(u.loss.gone, m.id) {
		return
	}
	u.note(m.id, "installs %v", release)
	if release == oldRelease && m.promised == nextFormat { // the binary refuses the directory, as does the package
		u.refusedStarts++
		return
	}
	if release == oldRelease {
		u.downgrades++
	}
	m.installed = release
	u.crash(m, u.rng.IntN(2) == 0, u.delay(10*time.Millisecond))
}

// finalize is dfs upgrade finalize on some node. The operator may downgrade a node at the same moment.
func (u *upgrades) finalize() {
	p := u.node(pick(u.rng, u.nodes...)).process
	if p == nil {
		return
	}
	p.spawn(func() {
		if errs.KindOf(p.finalize()) == errs.Busy {
			u.refusedFinalizations++
		}
	})
	if u.phase == working && u.now() >= u.quietUntil && u.rng.IntN(4) == 0 {
		u.after(u.delay(3*u.roundTrip()+u.sync), func() {
			if u.phase == working {
				u.restartWith(u.node(pick(u.rng, u.nodes...)), oldRelease)
			}
		})
	}
}

// finalize is dfs upgrade finalize on a node. It blocks for up to a second.
func (p *process) finalize() error {
	ctx, cancel := p.scheduler().WithTimeout(context.Background(), time.Second)
	defer cancel()
	change, err := p.finalizer.Finalize(ctx)
	p.c.note(p.id, "finalizes: %+v, %v", change, err)
	return err
}

// finish upgrades all nodes once the faults have ended, and finalizes. The clients keep what they have.
func (u *upgrades) finish() {
	if u.phase == settling && u.unsettled() != nil {
		for _, id := range u.nodes {
			u.restartWith(u.node(id), nextRelease)
		}
		u.finalize()
	}
	u.after(300*time.Millisecond, u.finish)
}

// unsettled describes a node that does not use the next format yet, if there is one. u may be nil.
func (u *upgrades) unsettled() error {
	for i := 0; u != nil && i < len(u.nodes); i++ {
		m := u.node(u.nodes[i])
		if !slices.Contains(u.loss.gone, m.id) && (m.process == nil || m.process.router.Format() != nextFormat) {
			return fmt.Errorf("GS46: %s does not use format %d", name(m.id), nextFormat)
		}
	}
	return nil
}

// startFinalizer runs the real upgrade.Finalizer of a node.
func (p *process) startFinalizer() {
	p.finalizer = upgrade.New(upgrade.Config{
		Self:  views.Member{Node: p.id, Incarnation: p.incarnation},
		Build: dataformat.Build{Release: p.installed.String(), Formats: p.installed},
		Cluster: func() (c upgrade.Cluster) {
			for _, id := range p.root.Engine.Members() {
				m := views.Member{Node: id}
				if rank := slices.IndexFunc(p.view.Members, func(m views.Member) bool { return m.Node == id }); rank >= 0 {
					m = p.view.Members[rank]
				}
				c.Nodes = append(c.Nodes, m)
			}
			return c
		},
		Installed: func(context.Context) control.Installed { return control.Installed{} },
		Identity:  promiser{p}, Registry: p.registry, Logger: p.logger(), Activate: p.router.UseFormat,
		Serving: p.root.Engine.Serving, Scheduler: p.scheduler(),
	})
	p.spawn(func() { p.finalizer.Run(context.Background()) })
}

// checkRelease is the part of the handshake that compares the formats in which two nodes can still run.
func (m *machine) checkRelease(peer *machine) error {
	if max(m.promised, peer.promised) > min(m.installed.Newest, peer.installed.Newest) {
		return errs.NotSupported
	}
	return nil
}

// Validate implements statemachine.Machine. Most operations end in a tag.
func (r recorder) Validate(f dataformat.Format, sub ids.Subgroup, op []byte) error {
	err := r.Machine.Validate(f, sub, op)
	if r.s.striping.isOnChunks(sub, op) {
		if needsStriping(op) {
			r.s.upgrades.checkFormat(dataformat.Striping) // a Writer would hide a refusal
		}
		return err
	}
	plain := r.s.striping.isPlain(sub, op)
	if err == nil && !plain || isQueued(sub, op) {
		return err
	}
	if o := r.s.operation(sub, op); o.format > f {
		return errs.New(errs.Invalid, "operation %d needs format %d", o.id, o.format)
	}
	if plain {
		return err
	}
	return r.Machine.Validate(f, sub, op[:len(op)-tagLen])
}

// checkFormat checks that an operation may be applied by the rules of format f (GS43). u may be nil.
func (u *upgrades) checkFormat(f dataformat.Format) {
	if u == nil || f <= oldFormat {
		return
	}
	u.finalizedEarly = u.finalizedEarly || u.phase == working
	for _, id := range u.nodes {
		if u.node(id).promised < f && !slices.Contains(u.loss.gone, id) {
			fail("GS43: format %d is in use, although %s has not promised it", f, name(id))
		}
	}
}

// checkRules checks an execution of e by the rules of format f (GS44).
func (e *effect) checkRules(f dataformat.Format) {
	if f < max(e.prev.format, e.op.format) {
		fail("GS44: %v is applied by the rules of format %d, but it was made for %d and follows an operation of %d",
			e, f, e.op.format, e.prev.format)
	}
}

// needsStriping reports whether an operation on chunks is unknown to the first format, as all but Prune are.
func needsStriping(op []byte) bool { return contents.Validate(dataformat.First, op) != nil }

// checkReport checks that a mount can decode an operation that it hears of (GS45).
func (m *mount) checkReport(sub ids.Subgroup, op []byte) {
	if m.s.upgrades == nil || op == nil {
		return
	}
	if m.s.striping.isOnChunks(sub, op) {
		if needsStriping(op) && m.installed.Newest < dataformat.Striping {
			fail("GS45: %s hears of an operation on chunks, which its release cannot decode", name(m.id))
		}
	} else if m.holder == nil && m.s.operation(sub, op).format > m.installed.Newest {
		fail("GS45: %s hears of operation %d, which its release cannot decode", name(m.id), m.s.operation(sub, op).id)
	}
}
