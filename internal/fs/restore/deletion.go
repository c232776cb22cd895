package restore

import (
	"slices"

	"dfs/internal/api/mountcall"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
)

// A deletion is the set of removals that a user thinks of as one action. The namespace records the process
// of each removal, so that is normally all that one rm, find or rsync removed, however long it took and
// whatever other programs did meanwhile. The rules in this file extend it to scripts that start several
// processes. Where they cannot tell, they include a removal: an extra file does less harm than a missing one.

// instant is a pause that is too short for a person to have typed another command.
const instant = mountcall.CommandPause

// A removal is the unlink(2) or rmdir(2) with which a path ceased to exist.
type removal struct {
	created, time    hlc.Timestamp // when the name appeared, and when it went
	creator, remover ids.Author    // zero in thinned history
	isDir            bool
	recurring        bool     // the name had been removed before, or is that of a lock file
	former           bool     // it was in an earlier directory than the removed one that last had that path
	parent           *removal // of the directory, or nil if that exists

	chosen bool // the undelete brings the path back
}

// own reports whether a program removed a file that it had created, as editors do with their swap files.
// Processes in another PID namespace look alike, so there only a short life counts.
func (r *removal) own() bool {
	return r.remover == r.creator && r.remover.Node != 0 && (r.remover.Process != 0 || r.time-r.created < instant)
}

// temporary reports whether a program removed its own file at once.
func (r *removal) temporary() bool { return r.own() && r.time-r.created < instant }

// scratch reports whether a program uses a temporary file again and again. Such a file must stay away:
// git would take its lock file for held, and SQLite would roll back a transaction that it has committed.
func (r *removal) scratch() bool { return r.temporary() && r.recurring }

// lastDeletion returns the index of the removal with which the last deletion ended, or -1. all is ordered newest
// first. Programs remove their own files all the time, and scripts their lock files, so those come second.
func lastDeletion(all []*removal) int {
	processes := processesOf(all)
	i := slices.IndexFunc(all, func(r *removal) bool {
		return !r.own() && (r.time-r.created >= instant || processes[r.remover].files > 1)
	})
	if i < 0 {
		return slices.IndexFunc(all, func(r *removal) bool { return !r.temporary() })
	}
	return i
}

// chooseSince chooses the removals from a moment on. It leaves out the files that programs made for themselves
// meanwhile, unless there is nothing else.
func chooseSince(all []*removal, since hlc.Timestamp) {
	wanted := func(r *removal) bool { return r.time >= since && !r.temporary() }
	foreign := func(r *removal) bool { return wanted(r) && !(r.own() && r.created >= since) }
	onlyOwn := !slices.ContainsFunc(all, foreign)
	for _, r := range all {
		r.chosen = foreign(r) || onlyOwn && wanted(r)
	}
}

// A process sums up what one author did to the removed paths.
type process struct {
	first   hlc.Timestamp // of its removals
	files   int           // that it removed
	arrived int           // those of them that appeared after its first removal
	creates bool          // it created a path that was removed
	chosen  hlc.Timestamp // the earliest of its removals that belongs to the deletion, or 0
}

// works reports whether a process removes files in the course of other work, as git checkout does, or the
// consumer of a queue.
func (p *process) works() bool { return p.creates || 2*p.arrived > p.files }

func processesOf(all []*removal) map[ids.Author]*process {
	processes := map[ids.Author]*process{}
	for _, r := range slices.Backward(all) {
		if processes[r.remover] == nil {
			processes[r.remover] = &process{first: r.time}
		}
		if p := processes[r.remover]; !r.isDir {
			p.files++
			if r.created > p.first {
				p.arrived++
			}
		}
	}
	for _, r := range all {
		if p := processes[r.creator]; p != nil && r.creator.Process != 0 && !r.isDir {
			p.creates = true
		}
	}
	return processes
}

// A deletion grows from its last removal backward.
type deletion struct {
	uid        uint32
	start      hlc.Timestamp // of its earliest removal so far
	oldestFile hlc.Timestamp // when the oldest of its files appeared; hlc.Latest if it has only directories
	onlyRmdir  bool          // none of its processes removed a file
	bulk       bool          // one of its processes removed several files
}

// chooseDeletion chooses the removals of the deletion that ended with all[last]. all is ordered newest first.
func chooseDeletion(all []*removal, last int) {
	processes := processesOf(all)
	d := deletion{uid: all[last].remover.UID, oldestFile: hlc.Latest, onlyRmdir: true}
	for i, r := range all[last:] {
		p := processes[r.remover]
		r.chosen = i == 0 || d.includes(r, p)
		if !r.chosen {
			continue
		}
		d.start = r.time
		p.chosen = r.time
		d.bulk = d.bulk || p.files > 1
		d.onlyRmdir = d.onlyRmdir && p.files == 0
		if !r.isDir {
			d.oldestFile = min(d.oldestFile, r.created)
		}
	}
	for _, r := range all { // what ran beside it, such as a second rm -r on another machine
		p := processes[r.remover]
		beside := r.time >= d.start && r.time < all[last].time+instant
		// In sh -c 'echo >b; rm a b', the shell becomes rm, so b looks like a file of its own.
		older := p.chosen != 0 && r.created < d.start && r.temporary() && !r.recurring
		r.chosen = r.chosen || beside && (older || !r.own() && !p.works())
	}
}

// includes reports whether a deletion extends to an earlier removal, which the process p made.
func (d *deletion) includes(r *removal, p *process) bool {
	pause := d.start - r.time
	switch {
	case r.scratch(), r.temporary() && pause >= instant:
		return false
	case d.onlyRmdir && r.parent != nil && r.parent.chosen && (!r.own() || p.files > 1):
		return true // rmdir only finishes what emptied the directory
	case p.chosen != 0 && r.remover.Process != 0:
		return p.chosen-r.time < mountcall.ProcessPause
	case p.chosen != 0:
		return p.chosen-r.time < mountcall.LoopPause
	case r.own(), p.works(), r.remover.UID != d.uid:
		return false
	case p.first < d.oldestFile && d.oldestFile < r.time:
		return pause < mountcall.ProcessPause // rm -r failed because a program added files, and was repeated
	case !d.bulk && p.files <= 1:
		return pause < mountcall.LoopPause
	}
	return pause < instant
}
