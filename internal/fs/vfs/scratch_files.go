package vfs

import (
	"sync"
	"time"

	"dfs/internal/fs/losses"
	"dfs/internal/index"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

// scratchFiles has the files that were created through this mount, and have not been opened for reading
// since; see losses.Removal.Scratch. The zero value is ready to use.
//
// git creates index.lock, and unlinks the file if any later call fails. If that unlink failed too, for the
// loss of another job, the repository would stay locked until somebody removed the file by hand.
//
// A scratch file can still be a source, because its creator may have sent the data to another job. So it
// does not spare its job the first error for a loss that is newer than the file.
type scratchFiles struct {
	mu       sync.Mutex
	names    map[scratchName]ids.Ino
	creators map[ids.Ino]creator
}

type creator struct {
	session uint32
	at      time.Duration // see losses.Ledger.Now
}

type scratchName struct {
	dir  ids.Ino
	name string
}

// maxScratchFiles limits each map. A full map starts empty again, so that more removals count as harmful.
const maxScratchFiles = 1 << 14

// NoteCreated records that a job has created and opened a regular file under a name.
func (fs *FS) NoteCreated(job *losses.Job, dir ids.Ino, name string, file ids.Ino) {
	s := &fs.scratch
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.names == nil || max(len(s.names), len(s.creators)) >= maxScratchFiles {
		s.names = map[scratchName]ids.Ino{}
		s.creators = map[ids.Ino]creator{}
	}
	s.names[scratchName{dir, name}] = file
	s.creators[file] = creator{job.Session(), fs.losses.Now()}
}

// forget must be called before a file is opened for reading.
func (s *scratchFiles) forget(file ids.Ino) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.creators, file)
}

// forgetName must be called before a file is unlinked or renamed.
func (s *scratchFiles) forgetName(dir ids.Ino, name string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.creators, s.names[scratchName{dir, name}])
	delete(s.names, scratchName{dir, name})
}

// mark sets the fields Scratch and Created of a job's removal. names returns the mount's state of the namespace, and
// may block.
func (s *scratchFiles) mark(r *losses.Removal, job *losses.Job, names func() index.Reader) {
	s.mu.Lock()
	file := r.Ino
	if r.Name != "" {
		file = s.names[scratchName{r.Ino, r.Name}]
	}
	c := s.creators[file]
	s.mu.Unlock()
	if c.session == 0 || c.session != job.Session() {
		return
	}
	if r.Name != "" { // any mount may have given the name to another file since
		if named, _, _ := namespace.Lookup(names(), r.Ino, r.Name); named != file {
			return
		}
	}
	r.Scratch = true
	r.Created = c.at
}
