package cluster

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"os"
	"path"
	"slices"
	"strings"
	"sync"
	"time"

	"dfs/internal/api/mountcall"
	"dfs/internal/cli/history"
	"dfs/internal/leaf/errs"
)

// rollBack restores a path to a random moment, or removes it if it did not exist then.
func (s *scenario) rollBack(name string) {
	mark := s.marks[s.rng.IntN(len(s.marks))]
	before, then, mount := s.tree(), s.steps[mark], s.anyMount()
	what := fmt.Sprintf("restore %s to step %d", name, mark)
	want, from := tree{}, then.tree.resolve(before, name)
	want.graft(then.tree.below(from), from, name)

	s.restore(mount, name, history.RestoreOptions{At: then.at, Remove: true})
	s.record(step{what: what, mount: mount, compound: true, tree: s.read()})
	s.checkRestored(name, before, want)

	if from == "" || then.tree.resolve(s.tree(), name) != from {
		return // the path led there only through a directory that is gone
	}
	diff, err := history.Diff(s.t.Context(), s.target(s.anyMount(), name), then.at, s.steps[len(s.steps)-1].at)
	s.must(err)
	for _, c := range diff.Changes {
		if !s.quotas || !slices.Equal(c.Fields, []string{"links"}) { // no hard link can cross a quota
			s.t.Fatalf("after %s, the diff has %s", what, describeChange(c))
		}
	}
}

// restore runs dfs restore. If a quota is too small, it checks that nothing has changed, and raises the limits.
func (s *scenario) restore(mount int, name string, o history.RestoreOptions) {
	_, err := history.Restore(s.t.Context(), s.target(mount, name), o)
	if errors.Is(err, errs.OverQuota) {
		s.expect(err.Error(), s.read(), s.tree(), func(f file) file { return f })
		s.raiseQuotas()
		_, err = history.Restore(s.t.Context(), s.target(mount, name), o)
	}
	if err != nil {
		s.t.Fatalf("%s: %v", o.Command(s.target(mount, name)), err)
	}
}

func (s *scenario) raiseQuotas() {
	quotas, err := history.Quotas(s.t.Context(), s.target(0, "."))
	s.must(err)
	for _, q := range quotas {
		_, err := history.SetQuota(s.t.Context(), s.target(0, q.Path), mountcall.SetQuotaRequest{Files: new(uint64(1000))})
		s.must(err)
	}
}

// checkRestored checks the last step, which was to put the files of want at the path top of the tree before.
func (s *scenario) checkRestored(top string, before, want tree) {
	outside, untouched := maps.Clone(s.tree()), maps.Clone(before)
	got, old := outside.cut(top), untouched.cut(top)
	s.expect("the restored tree", got, want, file.anonymous)
	s.expect("outside of the restored tree", outside, untouched, file.significant)

	for name, f := range got {
		if links := got.names(f.ino); !s.quotas && !slices.Equal(links, want.names(want[name].ino)) {
			s.t.Fatalf("%s has the hard links %s, want %s", name, links, want.names(want[name].ino))
		}
		if names := old.names(f.ino); len(names) > 0 && old[names[0]].data != f.data &&
			(f.ino != want[name].ino || strings.HasPrefix(old[names[0]].data, elfMagic)) {
			s.t.Fatalf("%s was overwritten in place, but is another file than %s was, or a library", names[0], name)
		}
		own := want[name].ino
		if names := old.names(own); len(names) > 0 && f.ino != own && (name == top) == (names[0] == top) &&
			!s.quotas && len(untouched.names(own)) == 0 && old[names[0]].data == f.data {
			s.t.Fatalf("%s was not renamed back to %s", names[0], name)
		}
	}
	for _, f := range s.open {
		if names := got.names(f.model.ino); len(names) > 0 {
			f.model = got[names[0]]
		}
	}
	s.checkOpenFiles()
}

// keepWriting calls write again and again, until the function that it returns is called.
func (s *scenario) keepWriting(write func() error) (stop func()) {
	s.must(write())
	stopped, result := make(chan struct{}), make(chan error)
	go func() {
		var err error
		for err == nil {
			select {
			case <-stopped:
				result <- nil
				return
			default:
				err = write()
			}
		}
		result <- err
	}()
	stop = sync.OnceFunc(func() {
		close(stopped)
		s.must(<-result)
	})
	s.t.Cleanup(stop)
	return stop
}

// startLogger starts a program that creates a file and appends to it. stop returns all that it has written.
func (s *scenario) startLogger(name string) (stop func() string) {
	log, err := os.OpenFile(path.Join(s.mounts[s.anyMount()], name), os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o600)
	s.must(err)
	s.t.Cleanup(func() { _ = log.Close() })
	var written string
	stopWriting := s.keepWriting(func() error {
		line := fmt.Sprintln(len(written))
		written += line
		_, err := log.WriteString(line)
		return cmp.Or(err, log.Sync())
	})
	return func() string {
		stopWriting()
		s.must(log.Close())
		return written
	}
}

// rollBackBesideWriter restores "in" while one program saves a file in it again and again, and another appends
// to a log that also has a name outside.
func (s *scenario) rollBackBesideWriter() {
	s.raiseQuotas()
	dir, then := s.mounts[s.anyMount()], s.steps[s.marks[s.rng.IntN(len(s.marks))]]
	stopLogger := s.startLogger("in/log")
	s.must(os.Link(dir+"/in/log", dir+"/out/log"))
	stopSaving := s.keepWriting(func() error {
		err := cmp.Or(os.WriteFile(dir+"/in/new", []byte("saved"), 0o600), os.Rename(dir+"/in/new", dir+"/in/saved"))
		if errors.Is(err, os.ErrNotExist) {
			return nil // the restore has removed it
		}
		return err
	})
	before := maps.Clone(s.tree())
	s.restore(s.anyMount(), "in", history.RestoreOptions{At: then.at})
	stopSaving()
	written := stopLogger()

	s.must(os.RemoveAll(dir + "/in/saved"))
	s.record(step{what: "restore beside writers", compound: true, tree: s.read()})
	want, log := then.tree.below("in"), s.tree()["out/log"]
	log.data = written
	before["out/log"], want["in"] = log, s.tree()["in"] // the saves have changed the time of the directory
	s.checkRestored("in", before, want)
}

// undelete removes a path with rm -r, while a program logs to a file in it, and brings it back.
func (s *scenario) undelete(name string) {
	s.raiseQuotas()
	logName, stopLogger := fmt.Sprint(name, "/b.log", len(s.steps)), func() string { return "" }
	if s.tree()[name].isDir() {
		stopLogger = s.startLogger(logName)
	}
	old, mount := s.read(), s.anyMount()
	var o history.RestoreOptions
	if name == "in" {
		time.Sleep(time.Duration(mountcall.CommandPause)) // or earlier removals would count as steps of the same script
	} else {
		o.Since = s.steps[len(s.steps)-1].at
	}
	run(s.t, s.mounts[mount], "rm", "-r", name)
	written := stopLogger()
	s.record(step{what: "rm -r " + name, mount: mount, compound: true, tree: s.read()})

	before, want, mount := s.tree(), old.below(name), s.anyMount()
	s.restore(mount, name, o)
	s.record(step{what: "undelete " + name, mount: mount, compound: true, tree: s.read()})
	if log, ok := s.tree()[logName]; ok && strings.HasPrefix(log.data, old[logName].data) &&
		strings.HasPrefix(written, log.data) {
		want[logName] = log
	}
	s.checkRestored(name, before, want)
}
