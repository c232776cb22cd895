package history

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"dfs/internal/fs/state"
	"dfs/internal/index"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/retention"
	"dfs/internal/leaf/tasks"
	"dfs/namespace"
	"dfs/namespace/retain"
)

// Pins tracks the historical timestamps that applications on this node use. It has two jobs.
//
// It keeps names stable. An application that walks a tree below @t=-10m resolves that name
// repeatedly and must see one timestamp. So a process's first resolution is cached until no new
// file has been opened or closed there for a tenth of the timestamp's age.
//
// It pins what applications still need of a timestamp that retention has discarded:
//
//   - open (or mapped) files and the entries of open directories, always;
//   - the trees below open directories, unless the disk is nearly full;
//   - the whole state while a reader makes progress in it, unless the disk is nearly full.
//
// The pins are stored in the namespace (retain.SetPins), so that every replica of every group obeys
// them. The first use of a timestamp pins all of it, and Run shrinks the pin once it has expired.
type Pins struct {
	store   Store
	storing state.Mutex   // held by flush
	renewed hlc.Timestamp // when flush last renewed the term; guarded by storing

	mu       sync.Mutex
	resolved map[resolutionKey]resolvedTime
	uses     map[hlc.Timestamp]*timestampUse
	released []hlc.Timestamp // whose pins the namespace may still have
	known    bool            // the namespace has no pins of this node other than these
}

// timestampUse is the state of one timestamp that is in use.
type timestampUse struct {
	pin      retention.Pin // what the namespace should have
	stored   bool          // the namespace has it
	patience time.Time     // until when readers wait for that
	open     map[ids.Ino]openInode
	idleAt   hlc.Timestamp // when the timestamp becomes idle, unless a reader makes progress
	narrowed bool          // pin is no larger than the open inodes and their trees require
}

type openInode struct {
	handles int
	dir     bool
}

// Visits counts how often a node was opened, so that rereading one file is not taken for progress. The
// mount keeps one with each node, and only Pins uses it.
type Visits struct{ count uint32 }

type resolutionKey struct {
	process uint32
	dir     ids.Ino
	name    string
}

// resolvedTime caches that the requested time resolved to the timestamp at. It is valid from since
// to until.
type resolvedTime struct{ requested, at, since, until hlc.Timestamp }

// extended returns the resolution with its validity renewed from now.
func (res resolvedTime) extended(now hlc.Timestamp) resolvedTime {
	res.until = max(res.until, now+max((res.since-res.requested)/10, hlc.Timestamp(minResolutionTTL)))
	return res
}

const (
	minResolutionTTL = 2 * time.Second
	maxResolutions   = 4096

	// A timestamp is idle after a tenth of its age without progress, within these bounds.
	minPinIdle = 5 * time.Second
	maxPinIdle = time.Minute

	// maxPinnedTree bounds the inodes listed for the open directories of one timestamp. With larger
	// trees the pin stays as it is until the disk is nearly full.
	maxPinnedTree = retain.MaxPinned

	// pinPatience is how long after the first use of a timestamp readers wait for its pin. Then the
	// pin follows in the background, so that history stays readable without a quorum.
	pinPatience = 250 * time.Millisecond
	// updatePeriod is how often Run looks for pins to shrink or to renew.
	updatePeriod = time.Second
)

func newPins(store Store) *Pins {
	return &Pins{store: store, resolved: map[resolutionKey]resolvedTime{}, uses: map[hlc.Timestamp]*timestampUse{}}
}

// resolve returns the process's cached resolution of a name, or else the last retained timestamp at
// or before requested. For a relative name, requested differs on every call.
func (m *Pins) resolve(
	ctx index.Scope, retained retention.Retained, key resolutionKey, now, requested hlc.Timestamp, relative bool,
) (at hlc.Timestamp, ok bool) {
	defer func() { m.awaitPin(ctx, at) }()
	m.mu.Lock()
	defer m.mu.Unlock()
	if prev := m.resolved[key]; now >= prev.since && now <= prev.until && (relative || requested == prev.requested) {
		return prev.at, true
	}
	if at, ok = retained.Resolve(requested); !ok || key.process == 0 || ctx.ReadErr() != nil {
		return at, ok
	}
	if len(m.resolved) >= maxResolutions {
		clear(m.resolved) // best effort: evict everything
	}
	m.resolved[key] = resolvedTime{requested: requested, at: at, since: now}.extended(now)
	if len(m.uses) < retain.MaxPins/2 {
		m.useLocked(at).progress(now)
	}
	return at, true
}

// awaitPin gives the pin of a timestamp that has just come into use a moment to be stored.
func (m *Pins) awaitPin(request context.Context, at hlc.Timestamp) {
	m.mu.Lock()
	u := m.uses[at]
	pending := u != nil && !u.stored && u.pin.All && time.Now().Before(u.patience)
	m.mu.Unlock()
	if outage, _ := m.store.Outage(ids.Namespace); pending && outage == 0 {
		state.WillWait(request)
		ctx, cancel := context.WithDeadline(context.Background(), u.patience)
		defer cancel()
		_ = m.flush(ctx, m.store.Physical()) // Run tries again
	}
}

// useLocked returns the state of a timestamp, which must be retained or already in use.
func (m *Pins) useLocked(at hlc.Timestamp) *timestampUse {
	u := m.uses[at]
	if u == nil {
		u = &timestampUse{
			pin: retention.Pin{At: at, All: true}, patience: time.Now().Add(pinPatience), open: map[ids.Ino]openInode{},
		}
		m.uses[at] = u
	}
	return u
}

func (u *timestampUse) progress(now hlc.Timestamp) {
	u.idleAt = now + min(max((now-u.pin.At)/10, hlc.Timestamp(minPinIdle)), hlc.Timestamp(maxPinIdle))
}

// rules returns the rules by which this mount reads a timestamp.
func (m *Pins) rules(ctx index.Scope, at hlc.Timestamp) retain.Rules {
	return state.RulesAt(ctx, m.store, at).WithPinsOf(m.store.Self())
}

// has reports whether this mount can still reach an inode at a timestamp.
func (m *Pins) has(ctx index.Scope, at hlc.Timestamp, ino ids.Ino) bool {
	return m.rules(ctx, at).Readable(ino, at, retain.Path)
}

// Opened counts a new handle. It fails with errs.Stale if n is historical and no longer intact, and
// with the error of any read of ctx.
func (m *Pins) Opened(ctx index.Scope, n Node, visits *Visits, dir bool) error {
	if n.Kind != Historical {
		return ctx.ReadErr()
	}
	expired := !state.RulesAt(ctx, m.store, n.At).Preserves(n.At)
	if expired && !m.has(ctx, n.At, n.Ino) || ctx.ReadErr() != nil {
		return index.Outcome(ctx, retain.ErrNotRetained(n.At))
	}
	m.mu.Lock()
	// The stored pin is not enough: its release or reduction may be on its way, and cannot be undone.
	if u := m.uses[n.At]; expired && (u == nil || !u.pin.Covers(n.Ino)) {
		m.mu.Unlock()
		return retain.ErrNotRetained(n.At)
	}
	m.countLocked(n, visits, dir)
	m.recordProgressLocked(n, visits)
	m.mu.Unlock()
	m.awaitPin(ctx, n.At)
	return nil
}

func (m *Pins) countLocked(n Node, visits *Visits, dir bool) {
	u := m.useLocked(n.At)
	u.open[n.Ino] = openInode{handles: u.open[n.Ino].handles + 1, dir: dir}
	visits.count++
}

// recordProgressLocked counts the first open and the first close of a node as progress.
func (m *Pins) recordProgressLocked(n Node, visits *Visits) {
	if visits.count != 1 {
		return
	}
	now := m.store.Physical()
	m.uses[n.At].progress(now)
	for key, res := range m.resolved {
		if res.at == n.At {
			m.resolved[key] = res.extended(now)
		}
	}
}

// Reading counts a read of an open file as progress: the copy of a tree may spend long on one file.
func (m *Pins) Reading(n Node) {
	if n.Kind != Historical {
		return
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	if u := m.uses[n.At]; u != nil {
		u.progress(m.store.Physical())
	}
}

// Closed undoes Opened.
func (m *Pins) Closed(n Node, visits *Visits) {
	if n.Kind != Historical {
		return
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	m.recordProgressLocked(n, visits)
	u := m.uses[n.At]
	o := u.open[n.Ino]
	o.handles--
	if o.handles > 0 {
		u.open[n.Ino] = o
		return
	}
	delete(u.open, n.Ino)
	u.narrowed = false
}

// Run calls Update until ctx ends.
func (m *Pins) Run(ctx context.Context) {
	tasks.Every(ctx, updatePeriod, func() {
		m.mu.Lock()
		used := len(m.uses) > 0 || len(m.released) > 0
		m.mu.Unlock()
		if outage, _ := m.store.Outage(ids.Namespace); used && outage == 0 {
			space := m.store.Space()
			_ = m.Update(ctx, m.store.Physical(), space.FreeBytes < space.TotalBytes/32) // the next tick tries again
		}
	})
}

// Update shrinks the pins to what is still needed, and stores them. Everything else at discarded
// timestamps may be deleted from then on. urgent means that the disks are nearly full.
func (m *Pins) Update(ctx context.Context, now hlc.Timestamp, urgent bool) error {
	retained, err := index.ReadValue(ctx, m.preserved)
	if err != nil {
		return err
	}
	for _, idle := range m.shrink(retained, now, urgent) {
		at := idle.pin.At
		pin, err := index.ReadValue(ctx, func(ctx index.Scope) retention.Pin {
			return idle.narrow(m.store.Before(ctx, ids.Namespace, at+1))
		})
		if err != nil {
			return err
		}
		m.mu.Lock()
		if u := m.uses[at]; u != nil && u.idleAt == idle.idleAt && maps.Equal(u.open, idle.open) { // it is still idle
			u.set(pin)
			u.narrowed = true
		}
		m.mu.Unlock()
	}
	return m.flush(ctx, min(now, m.store.Physical()))
}

// preserved returns the retained timestamps, and those in use that a snapshot of a directory retains.
func (m *Pins) preserved(ctx index.Scope) retention.Retained {
	m.mu.Lock()
	used := slices.Collect(maps.Keys(m.uses))
	m.mu.Unlock()
	used = slices.DeleteFunc(used, func(at hlc.Timestamp) bool {
		return !state.RulesAt(ctx, m.store, at).Preserves(at)
	})
	return m.store.Retained(ctx).With(used...)
}

func (u *timestampUse) set(pin retention.Pin) {
	u.stored = u.stored && pin.All == u.pin.All && slices.Equal(pin.Inos, u.pin.Inos)
	u.pin = pin
}

// shrink does the part of Update that needs no reads. It returns copies of the uses that narrow can shrink.
func (m *Pins) shrink(retained retention.Retained, now hlc.Timestamp, urgent bool) (idle []timestampUse) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for at, u := range m.uses {
		switch isIdle := now > u.idleAt; {
		case isIdle && len(u.open) == 0:
			delete(m.uses, at)
			m.released = append(m.released, at)
		case retained.Has(at):
		case urgent:
			open := slices.Sorted(maps.Keys(u.open))
			u.set(retention.Pin{At: at, Inos: open[:min(len(open), maxPinnedTree)]})
		case isIdle && !u.narrowed:
			idle = append(idle, timestampUse{pin: u.pin, open: maps.Clone(u.open), idleAt: u.idleAt})
		}
	}
	maps.DeleteFunc(m.resolved, func(_ resolutionKey, res resolvedTime) bool {
		return m.uses[res.at] == nil && (now > res.until || !retained.Has(res.at))
	})
	return idle
}

// flush stores the pins that have changed, and renews the term if that is due.
func (m *Pins) flush(ctx context.Context, now hlc.Timestamp) error {
	if err := m.storing.Lock(ctx); err != nil {
		return err
	}
	defer m.storing.Unlock()
	if time.Duration(now-m.renewed) > retain.PinTerm/2 { // the term may end before its renewal arrives
		m.mu.Lock()
		for _, u := range m.uses {
			u.stored = false
		}
		m.mu.Unlock()
	}
	for {
		op, released, held := m.changes()
		if len(op.Pins) == 0 && (!held || time.Duration(now-m.renewed) < retain.PinTerm/5) {
			return nil
		}
		call, err := m.store.Submit(state.AsBackground(ctx), ids.Namespace, op.Encode(), state.SubmitOptions{})
		if err == nil {
			_, err = call.Wait(ctx)
		}
		if err != nil {
			return err
		}
		m.renewed = now
		m.mu.Lock()
		m.released = m.released[released:]
		m.known = true
		for _, pin := range op.Pins { // a release too may concern a timestamp that is in use again
			if u := m.uses[pin.At]; u != nil {
				u.stored = pin.All == u.pin.All && slices.Equal(pin.Inos, u.pin.Inos)
			}
		}
		m.mu.Unlock()
	}
}

// changes returns the next operation, which begins with the removal of so many released pins. held
// reports whether there is any pin.
func (m *Pins) changes() (op retain.SetPins, released int, held bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	// A timestamp that is in use again keeps its pin. If it has expired meanwhile, it could not get another.
	m.released = slices.DeleteFunc(m.released, func(at hlc.Timestamp) bool { return m.uses[at] != nil })
	op.Node = m.store.Self()
	op.Only = !m.known
	released = min(len(m.released), retain.MaxPins)
	for _, at := range m.released[:released] {
		op.Pins = append(op.Pins, retention.Pin{At: at})
	}
	inos := 0
	for _, u := range m.uses {
		if !u.stored && released == len(m.released) && len(op.Pins) < retain.MaxPins &&
			inos+len(u.pin.Inos) <= retain.MaxPinned {
			op.Pins = append(op.Pins, u.pin)
			inos += len(u.pin.Inos)
		}
	}
	return op, released, len(m.uses) > 0
}

// narrow returns the pin, reduced to the open inodes, the trees below open directories, and the directories
// above them, which path walks pass through. r is the namespace at the timestamp.
func (u *timestampUse) narrow(r index.Reader) retention.Pin {
	need := map[ids.Ino]bool{}
	add := func(ino ids.Ino) (added bool) {
		added = !need[ino] && u.pin.Covers(ino)
		if added {
			need[ino] = true
		}
		return added
	}
	var dirs []ids.Ino
	for ino, o := range u.open {
		if add(ino) && o.dir {
			dirs = append(dirs, ino)
		}
	}
	roots := dirs
	for i := 0; i < len(dirs); i++ {
		namespace.List(r, dirs[i], "", func(_ string, ino ids.Ino, t namespace.Type) bool {
			if add(ino) && t == namespace.Directory {
				dirs = append(dirs, ino)
			}
			return len(need) <= maxPinnedTree
		})
		if len(need) > maxPinnedTree {
			return u.pin
		}
	}
	for _, dir := range roots {
		for {
			parent, err := namespace.Parent(r, dir)
			if err != nil || !add(parent) {
				break
			}
			dir = parent
		}
	}
	if len(need) > maxPinnedTree {
		return u.pin
	}
	return retention.Pin{At: u.pin.At, Inos: slices.Sorted(maps.Keys(need))}
}

// SavedPins is the state of Pins in a live upgrade. Open inodes follow from the saved handles.
type SavedPins struct {
	Pins        retention.Pins
	Resolutions []SavedResolution
	Released    []hlc.Timestamp // whose pins the namespace may still have
	Known       bool            // the namespace has no other pins of this node
}

// A SavedResolution says that from Since to Until, a name in a live directory means the timestamp At to
// a process, which has asked for Requested.
type SavedResolution struct {
	Process uint32
	Dir     ids.Ino
	Name    string

	Requested, At, Since, Until hlc.Timestamp
}

// Save returns the state for a live upgrade.
func (m *Pins) Save() (s SavedPins) {
	m.mu.Lock()
	defer m.mu.Unlock()
	s.Released = slices.Clone(m.released)
	s.Known = m.known
	for key, res := range m.resolved {
		s.Resolutions = append(s.Resolutions,
			SavedResolution{key.process, key.dir, key.name, res.requested, res.at, res.since, res.until})
	}
	for _, at := range slices.Sorted(maps.Keys(m.uses)) {
		s.Pins = append(s.Pins, m.uses[at].pin)
	}
	return s
}

// Restore is the inverse of Save.
func (m *Pins) Restore(s SavedPins) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.released = s.Released
	m.known = s.Known
	for _, r := range s.Resolutions {
		m.resolved[resolutionKey{r.Process, r.Dir, r.Name}] = resolvedTime{r.Requested, r.At, r.Since, r.Until}
	}
	for _, pin := range s.Pins {
		u := m.useLocked(pin.At)
		u.pin = pin
		u.progress(m.store.Physical())
	}
}

// RestoreHandle counts a handle of a historical node that was opened before a live upgrade.
func (m *Pins) RestoreHandle(n Node, visits *Visits, dir bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.countLocked(n, visits, dir)
}
