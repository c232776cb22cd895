package losses

// A store through a mapping sends no request, so the Ledger has no note of it until the kernel writes the page out. If
// the mount ends before that, the page is lost. The program may not notice, and its script goes on to remove the source.
//
// So the journal says whether any file is open in a way that allows such stores. If it does, the next Ledger stops the
// removals of all jobs. It does not refuse their other calls, because most of those files are never mapped, and their
// programs have lost nothing.

// BeginMapping notes that a file has been opened through which a program can store into a mapping. handle is any comparable
// value that identifies the open file. Call EndMapping once the kernel has released the file, and so has written its
// pages out.
func (l *Ledger) BeginMapping(handle any) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.mappings[handle] = true
	if !l.state.MayBeMapped {
		l.state.MayBeMapped = true
		l.saveLocked()
	}
}

// EndMapping ends a BeginMapping. The journal changes only at the next sweep, because rsync opens each file that way.
func (l *Ledger) EndMapping(handle any) {
	l.mu.Lock()
	defer l.mu.Unlock()
	delete(l.mappings, handle)
	if len(l.mappings) == 0 {
		l.startSweepingLocked()
	}
}

// ResolveMappings must be called before the mount serves its first request. takenOver says that the mount has taken the
// previous mount's open files over with their pages, in a live upgrade. If not, those pages count as lost.
//
// The previous mount cannot say that itself, because the upgrade may fail after that mount has ended. Until the call, the
// journal keeps what the previous mount has recorded. That mount may also have used this Ledger: a node mounts again
// after its connection was aborted.
func (l *Ledger) ResolveMappings(takenOver bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if !l.inheritsMappings && len(l.mappings) == 0 {
		return
	}
	l.inheritsMappings = false
	if !takenOver {
		clear(l.mappings)
		l.state.add(&loss{Noticed: l.cfg.SinceBoot(), StopsRemovals: true, OnlyRemovals: true})
		l.reportLocked("the mount ended while files were open that may have had mapped pages", note{})
	}
	l.state.MayBeMapped = len(l.mappings) > 0
	l.saveLocked()
}

// sweepMappingsLocked records that no file can be mapped any more, if that is so.
func (l *Ledger) sweepMappingsLocked() {
	if l.state.MayBeMapped && len(l.mappings) == 0 && !l.inheritsMappings {
		l.state.MayBeMapped = false
		l.saveLocked()
	}
}
