package datadir

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/tasks"
	"dfs/nvm"
	"dfs/shards/capacity"
	"dfs/versionlog"
)

// A DiskState says whether a disk works.
type DiskState string

// The states of a disk. In all but the first, the node runs no replica on it.
const (
	DiskWorks    DiskState = "ok"
	DiskStarting DiskState = "starting" // its first probe has not finished
	DiskMissing  DiskState = "missing"  // its directory does not have the node's files: it is not mounted
	DiskFailed   DiskState = "failed"   // it returns errors
	DiskHung     DiskState = "hung"     // it has not answered for hangTimeout
)

const (
	// measurePeriod is how often a disk with little space is measured. In between, the logs count what they append.
	measurePeriod = 250 * time.Millisecond

	probeName   = "probe"          // the file in a disk's root that each probe writes and syncs
	probePeriod = 2 * time.Second  // between probes
	hangTimeout = 10 * time.Second // a sleeping drive needs most of that to spin up

	// A disk that works again is used at once the first time. After each relapse it must pass its probes for
	// twice as long, so that one which comes and goes does not keep its replicas from being rebuilt.
	minProbation = 5 * time.Second
	maxProbation = 10 * time.Minute
	// A disk can pass its probes and still fail elsewhere. It is given up, until the operator adds it
	// again, if its replicas fail with maxErrors I/O errors or refusals within errorWindow.
	maxErrors   = 3
	errorWindow = 10 * time.Minute
	// Another program may fill a disk and free it again before the node looks, and all replicas then fail
	// together. Refusals therefore count once in refusalPeriod, and not within fullFor of a lack of space.
	refusalPeriod = 5 * time.Second
	fullFor       = time.Minute
)

// condition is the part of a Disk that says whether it works. It is guarded by Disks.mu.
type condition struct {
	state  DiskState
	reason string
	since  time.Time

	usable  context.Context // ends when the disk stops working; valid while it works
	disable context.CancelFunc
	copies  map[ids.Group]bool // the groups that have a directory on it; nil unless it works

	upSince   time.Time     // when it last began to work
	probation time.Duration // see minProbation
	errors    []time.Time   // see maxErrors
	refusedAt time.Time     // when the last refusal was counted among them
	condemned bool          // there were too many

	receiving int // copies of replicas that are arriving

	probes  int           // that have finished
	suspect chan struct{} // asks for a probe
	stop    func()        // ends the watcher
}

func (d *Disk) worksLocked() bool { return d != nil && d.state == DiskWorks }

// has reports whether the disk works and has a directory for a group.
func (d *Disk) has(g ids.Group) bool {
	if d == nil {
		return false
	}
	d.set.mu.Lock()
	defer d.set.mu.Unlock()
	return d.copies[g]
}

// watch starts to watch a disk other than disk 0, in place of any earlier one with its number.
func (s *Disks) watch(e DiskEntry) {
	d := NewDisk(e.root())
	ctx, cancel := context.WithCancel(s.ctx)
	d.set = s
	d.entry = e
	d.condition = condition{state: DiskStarting, since: time.Now(), suspect: make(chan struct{}, 1), stop: cancel}
	s.unwatch(e.Number)
	s.mu.Lock()
	defer s.mu.Unlock()
	s.disks[e.Number] = d
	if e.Abandoned {
		d.state = DiskFailed
		d.reason = "it has been given up"
		return
	}
	go d.run(ctx)
}

// unwatch stops using a disk for good.
func (s *Disks) unwatch(number ids.Disk) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if d := s.disks[number]; d != nil {
		d.stop()
		d.disableLocked()
		delete(s.disks, number)
	}
}

// run probes the disk until ctx ends.
func (d *Disk) run(ctx context.Context) {
	go d.keepMeasuring(ctx)
	var passing time.Time // since when all probes have passed
	for ctx.Err() == nil {
		hung, err := d.await(ctx, d.probe)
		switch {
		case ctx.Err() != nil:
			return
		case errors.Is(err, fs.ErrNotExist), errors.Is(err, unix.ENOTDIR):
			d.fail(DiskMissing, "it does not have "+d.entry.Root+": is it mounted there, and unlocked?")
		case err != nil:
			d.fail(DiskFailed, err.Error())
		}
		if err != nil || hung {
			passing = time.Time{}
		} else if passing.IsZero() {
			passing = time.Now()
		}
		if !passing.IsZero() && d.mayReturn(time.Since(passing)) {
			d.enable(ctx)
		}
		d.set.mu.Lock()
		d.probes++
		d.set.changed.Broadcast()
		d.set.mu.Unlock()
		realTime.Select(ctx, tasks.Aligned(probePeriod), d.suspect, nil, nil)
	}
}

// keepMeasuring measures the disk until ctx ends.
func (d *Disk) keepMeasuring(ctx context.Context) {
	for period := measurePeriod; tasks.Sleep(ctx, tasks.Aligned(period)); {
		_ = d.Measure() // the probe or the log reports a failing disk
		period = measurePeriod
		if d.space().Available > capacity.Ample {
			period = time.Second
		}
	}
}

// probe writes a block and syncs it, and brings the manifest up to date. It keeps no file open, so that a failed
// disk can be unmounted.
func (d *Disk) probe() error {
	d.writing.Lock()
	defer d.writing.Unlock()
	if d.isWiped {
		return nil
	}
	f, err := os.OpenFile(filepath.Join(d.dir, probeName), os.O_WRONLY|os.O_CREATE, 0o600)
	if err == nil {
		if _, err = f.WriteAt(make([]byte, 512), 0); err == nil {
			err = unix.Fdatasync(int(f.Fd()))
		}
		err = errors.Join(err, f.Close())
	}
	if err == nil {
		err = d.saveManifest()
	}
	if IsNoSpace(err) || errors.Is(err, unix.EMFILE) || errors.Is(err, unix.ENFILE) || errors.Is(err, unix.ENOMEM) {
		return nil // these say nothing against the disk
	}
	return err
}

// wipe deletes the node's own files from a disk that has no replica any more. It ends the probes first: a probe
// would write the label and the manifest again, and the directory could not be removed.
func (d *Disk) wipe(root string) error {
	d.writing.Lock()
	defer d.writing.Unlock()
	d.isWiped = true
	// RemoveAll alone would succeed on a disk that has just been unmounted.
	return errors.Join(os.Remove(filepath.Join(root, labelName)), os.RemoveAll(root))
}

// await returns the result of fn. Meanwhile it declares the disk hung if it shows no sign of life for
// hangTimeout. A disk that is only overloaded still finishes the syncs of some log.
func (d *Disk) await(ctx context.Context, fn func() error) (hung bool, _ error) {
	result := make(chan error, 1)
	go func() { result <- fn() }()
	tick := time.NewTicker(time.Second) // counting ticks leaves out the time for which the process was stopped
	defer tick.Stop()
	for silent, durable := time.Duration(0), d.durable(); ; {
		select {
		case err := <-result:
			return hung, err
		case <-ctx.Done():
			return hung, ctx.Err()
		case <-tick.C:
		}
		if now := d.durable(); now != durable {
			silent = 0
			durable = now
		} else {
			silent += time.Second
			if silent >= hangTimeout {
				hung = true
				d.fail(DiskHung, "it has not answered for "+hangTimeout.String())
			}
		}
	}
}

// durable returns a number that grows whenever a log on the disk has been synced.
func (d *Disk) durable() (sum versionlog.LSN) {
	for _, m := range d.replicas() {
		sum += m.storage.Log.Durable()
	}
	return sum
}

// fail takes the disk out of use.
func (d *Disk) fail(state DiskState, reason string) {
	d.set.mu.Lock()
	defer d.set.mu.Unlock()
	if d.state == state || d.condemned {
		return
	}
	if d.state == DiskWorks {
		d.since = time.Now()
		if d.since.Sub(d.upSince) > maxProbation {
			d.probation = 0
		}
	}
	d.set.log.Error("a disk does not work", "disk", d.entry.Path, "state", state, "reason", reason)
	d.disableLocked()
	d.state = state
	d.reason = reason
}

func (d *Disk) disableLocked() {
	if d.state == DiskWorks {
		d.disable()
		d.state = DiskMissing
		d.copies = nil
	}
	d.set.changed.Broadcast()
}

// mayReturn reports whether a disk that has passed its probes for some time should be put into use.
func (d *Disk) mayReturn(passed time.Duration) bool {
	d.set.mu.Lock()
	defer d.set.mu.Unlock()
	return d.state != DiskWorks && !d.condemned && passed >= d.probation && !users.any(d.entry.Root)
}

// enable puts the disk into use.
func (d *Disk) enable(ctx context.Context) {
	var copies map[ids.Group]bool
	_, err := d.await(ctx, func() (err error) {
		if err := d.set.sortCopies(d.entry.Number); err != nil {
			return err
		}
		copies, err = surveyGroups(d.dir)
		return errors.Join(err, d.Measure())
	})
	if err != nil && ctx.Err() == nil {
		d.fail(DiskFailed, err.Error())
	}
	d.set.mu.Lock()
	defer d.set.mu.Unlock()
	if err != nil || ctx.Err() != nil {
		return
	}
	if d.state != DiskStarting {
		d.set.log.Info("a disk works again", "disk", d.entry.Path)
		d.probation = min(max(2*d.probation, minProbation), maxProbation)
	}
	d.usable, d.disable = context.WithCancel(ctx)
	d.state = DiskWorks
	d.reason = ""
	d.since = time.Time{}
	d.upSince = time.Now()
	d.copies = copies
	d.set.changed.Broadcast()
}

// Blame probes the disk after a replica on it has failed, and reports whether the disk is at fault. It then
// no longer works. err, which may be nil, counts toward maxErrors.
func (d *Disk) Blame(err error) bool {
	if d.entry.Number == 0 {
		return false
	}
	refused := d.refuses(err)
	s := d.set
	s.mu.Lock()
	defer s.mu.Unlock()
	for until := d.probes + 2; d.probes < until && d.state == DiskWorks && s.ctx.Err() == nil; { // one may be under way
		tasks.Poke(d.suspect)
		changed := s.changed.Next()
		tasks.Unlocked(&s.mu, func() { _ = realTime.Wait(s.ctx, changed) })
	}
	refused = refused && time.Since(d.refusedAt) > refusalPeriod
	if refused {
		d.refusedAt = time.Now()
	}
	if d.state == DiskWorks && (nvm.IsMediaError(err) || refused) {
		d.errors = slices.DeleteFunc(d.errors, func(t time.Time) bool { return time.Since(t) > errorWindow })
		d.errors = append(d.errors, time.Now())
		if len(d.errors) >= maxErrors {
			tasks.Unlocked(&s.mu, func() { d.fail(DiskFailed, "its replicas keep failing: "+err.Error()) })
			d.condemned = true
		}
	}
	return d.state != DiskWorks
}

// refuses reports whether a write has failed for lack of space although the disk has plenty, as it does
// beyond a user's quota. No measurement would ever make the replicas leave.
func (d *Disk) refuses(err error) bool {
	if !errors.Is(err, unix.ENOSPC) && !errors.Is(err, unix.EDQUOT) {
		return false
	}
	if at := d.fullAt.Load(); at != nil && time.Since(*at) < fullFor {
		return false
	}
	return d.do(func(root string) error { return NeedFree(root, newNodeSpace) }) == nil
}

// Hold keeps a disk that stops working out of use until release is called. A caller that may be blocked on a
// hung disk must hold it, or it would later write into files that have a new user. usable ends when the disk
// stops working. It is nil, and the disk not held, if it does not work now.
func (d *Disk) Hold() (usable context.Context, release func()) {
	if d == nil {
		return nil, nil
	}
	d.set.mu.Lock()
	defer d.set.mu.Unlock()
	if d.state != DiskWorks {
		return nil, nil
	}
	users.add(d.entry.Root, 1)
	return d.usable, func() { users.add(d.entry.Root, -1) }
}

var errDiskDown = errs.New(errs.Unavailable, "the disk does not work")

// do calls fn with the root of the disk. It fails with errs.Unavailable as soon as the disk does not work,
// and leaves fn to finish when it can.
func (d *Disk) do(fn func(root string) error) error {
	return d.doWhile(context.Background(), func() error { return fn(d.dir) }, func() {})
}

// doWhile is like do, and also fails when ctx ends. It calls finished once fn is not running and never will.
func (d *Disk) doWhile(ctx context.Context, fn func() error, finished func()) error {
	usable, release := d.Hold()
	if usable == nil {
		finished()
		return errDiskDown
	}
	result := make(chan error, 1)
	go func() {
		defer finished()
		defer release()
		result <- fn()
	}()
	select {
	case err := <-result:
		return err
	case <-usable.Done():
	case <-ctx.Done():
	}
	return errDiskDown
}

// users counts the holders of each disk, by DiskEntry.Root. It belongs to the process, because a goroutine that is
// blocked on a hung disk outlasts the incarnation of its node.
var users = holders{count: map[string]int{}}

type holders struct {
	mu    sync.Mutex
	count map[string]int
}

func (h *holders) add(root string, delta int) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.count[root] += delta
}

func (h *holders) any(root string) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.count[root] > 0
}
