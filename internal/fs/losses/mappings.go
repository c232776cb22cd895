package losses

// A store through a mapping sends no request, so the Ledger has no note of it until the kernel writes the page out. If
// the mount ends before that, the page is lost. The program may not notice, and its script goes on to remove the source.
//
// So the journal says whether any file is open in a way that allows such stores. If it does, the next Ledger stops the
// removals of all jobs. It does not refuse their other calls, because most of those files are never mapped, and their
// programs have lost nothing.

// BeginMapping notes that a file has been opened through which a program can store into a mapping. Call EndMapping once
// the kernel has released the file, and so has written its pages out.
func (l *Ledger) BeginMapping() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.mappings++
	if !l.state.MayBeMapped {
		l.state.MayBeMapped = true
		l.saveLocked()
	}
}

// EndMapping ends a BeginMapping. The journal changes only at the next sweep, because rsync opens each file that way.
func (l *Ledger) EndMapping() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.mappings--
	if l.mappings == 0 {
		l.startSweepingLocked()
	}
}

// HandOverMappings says that the next mount takes the open files over with their pages. It must precede Close.
func (l *Ledger) HandOverMappings() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.state.MayBeMapped = false
	l.saveLocked()
}

// sweepMappingsLocked records that no file can be mapped any more, if that is so.
func (l *Ledger) sweepMappingsLocked() {
	if l.state.MayBeMapped && l.mappings == 0 {
		l.state.MayBeMapped = false
		l.saveLocked()
	}
}

// addLostMappingsLocked records that an earlier mount has ended while files may have been mapped.
func (l *Ledger) addLostMappingsLocked() {
	l.state.add(&loss{Noticed: l.cfg.SinceBoot(), StopsRemovals: true, OnlyRemovals: true})
	l.reportLocked("the mount ended while files were open that may have had mapped pages", note{})
}
