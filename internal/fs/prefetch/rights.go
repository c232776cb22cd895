package prefetch

import (
	"cmp"
	"slices"

	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

// A sample is a regular file that a survey has found in a directory. A request for rights must name a
// file, even if the mount wants the rights to the whole directory.
type sample struct {
	file ids.Ino // 0 if the directory has none
	asks int     // how often FilesAhead has returned the directory
}

// setSample records a directory's sample, if the directory has a lease on Contents.
func (p *Prefetcher) setSample(dir, file ids.Ino) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if !p.hasContents(dir) {
		return
	}
	if p.samples[dir] == nil {
		p.samples[dir] = new(sample)
	}
	p.samples[dir].file = file
}

// FilesAhead is called when a reader has to ask for its rights in the directory home. Once that has
// happened in several directories within a second, FilesAhead returns a file of each directory that
// follows, up to limit. It leaves out the directories that are covered by rights already.
//
// It chooses only directories with a lease on Contents, in which no other mount is writing. An
// earlier writer may still have its privileges there. The first request then only recalls those
// privileges, so FilesAhead returns a directory up to twice.
func (p *Prefetcher) FilesAhead(home ids.Ino, limit int, covered func(dir ids.Ino) bool) (files []namespace.FileRef) {
	p.mu.Lock()
	defer p.mu.Unlock()
	now := p.cfg.Monotonic()
	if now-p.walkedAt > demandWindow {
		p.walked = nil
	}
	p.walkedAt = now
	if len(p.walked) < walkSubdirs && !slices.Contains(p.walked, home) {
		p.walked = append(p.walked, home)
	}
	if len(p.walked) < walkSubdirs || limit <= 0 {
		return nil
	}
	for dir, s := range p.samples {
		if s.file != 0 && s.asks < 2 && dir != home && !covered(dir) {
			files = append(files, namespace.FileRef{Home: dir, Ino: s.file})
		}
	}
	// The directories that are older than home wrap around.
	slices.SortFunc(files, func(a, b namespace.FileRef) int { return cmp.Compare(a.Home-home, b.Home-home) })
	files = files[:min(len(files), limit)]
	for _, f := range files {
		p.samples[f.Home].asks++
	}
	return files
}
