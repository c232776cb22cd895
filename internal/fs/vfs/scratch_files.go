package vfs

import (
	"sync"

	"dfs/internal/fs/losses"
	"dfs/internal/leaf/ids"
)

// scratchFiles has the files that were created through this mount, and have not been opened for reading
// since. Such a file cannot be the source of another job's write, so the session that has created the file
// may remove it whatever other jobs have lost. The zero value is ready to use.
//
// git creates index.lock, and unlinks the file if any later call fails. If that unlink failed too, the
// repository would stay locked until somebody removed the file by hand.
type scratchFiles struct {
	mu       sync.Mutex
	names    map[scratchName]ids.Ino
	creators map[ids.Ino]uint32 // the sessions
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
		s.creators = map[ids.Ino]uint32{}
	}
	s.names[scratchName{dir, name}] = file
	s.creators[file] = job.Session()
}

// forget must be called before a file is opened for reading.
func (s *scratchFiles) forget(file ids.Ino) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.creators, file)
}

// forgetName must be called before a name is taken from its file.
func (s *scratchFiles) forgetName(dir ids.Ino, name string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.creators, s.names[scratchName{dir, name}])
	delete(s.names, scratchName{dir, name})
}

// covers reports whether a removal concerns only a scratch file of a job.
func (s *scratchFiles) covers(r losses.Removal, job *losses.Job) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	file := r.Ino
	if r.Name != "" {
		file = s.names[scratchName{r.Ino, r.Name}]
	}
	return job.Session() != 0 && s.creators[file] == job.Session()
}
