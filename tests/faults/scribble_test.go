package faults

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc32"
	"io/fs"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"dfs/internal/api/mountcall"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/tasks"
)

const scribbleXattr = "user.note"

// scribble is the "scribble" agent. Its arguments are a directory, a seed and a user ID. It makes random changes to
// a few names there, which it shares with other agents, and prints the time after each that succeeds.
func scribble(args []string) error {
	rng, err := agentRand(args[1])
	if err != nil {
		return err
	}
	uid, err := strconv.Atoi(args[2])
	if err == nil {
		err = os.Chdir(args[0]) // the user may not search the directories above
	}
	if err == nil {
		err = errors.Join(syscall.Setgid(uid), syscall.Setuid(uid))
	}
	if err != nil {
		return err
	}
	syscall.Umask(0)
	for end := stopRequested(); !tasks.Closed(end); time.Sleep(25 * time.Millisecond) {
		if scribbleOnce(rng) == nil {
			fmt.Println(mountcall.FormatTime(hlc.FromTime(time.Now())))
		}
	}
	return nil
}

func scribbleOnce(rng *rand.Rand) error {
	dirs := []string{".", "a", "b", "quota"} // a and b are the names of one directory
	pick := func() string { return filepath.Join(dirs[rng.IntN(len(dirs))], strconv.Itoa(rng.IntN(2))) }
	name, other, off := pick(), pick(), rng.Int64N(40_000)
	data := bytes.Repeat(fmt.Append(nil, rng.Uint64()), 1+rng.IntN(1000))
	edit := func(flags int, fn func(*os.File) error) error {
		f, err := os.OpenFile(name, os.O_WRONLY|os.O_CREATE|flags, 0o666)
		if err != nil {
			return err
		}
		return errors.Join(fn(f), f.Close())
	}
	switch rng.IntN(14) {
	case 0, 1:
		return os.WriteFile(name, data, 0o666)
	case 2, 3:
		return edit(0, func(f *os.File) error { _, err := f.WriteAt(data, off); return err })
	case 4:
		return edit(os.O_APPEND, func(f *os.File) error { _, err := f.Write(data); return err })
	case 5:
		return edit(0, func(f *os.File) error { return f.Truncate(off) })
	case 6:
		return edit(0, func(f *os.File) error {
			const punch = unix.FALLOC_FL_PUNCH_HOLE | unix.FALLOC_FL_KEEP_SIZE
			return unix.Fallocate(int(f.Fd()), punch, off/4, int64(len(data)))
		})
	case 7, 8:
		source, err := os.Open(other)
		if err != nil {
			return err
		}
		defer source.Close()
		return edit(0, func(f *os.File) error { _, err := f.ReadFrom(source); return err }) // with copy_file_range
	case 9:
		return unix.Setxattr(name, scribbleXattr, data[:min(len(data), 20)], 0)
	case 10:
		return os.Rename(name, other)
	case 11:
		return os.Link(name, other)
	case 12:
		return os.Remove(name)
	}
	if os.Rename("a", "b") == nil {
		return nil
	}
	return os.Rename("b", "a")
}

// scribblers runs a "scribble" agent in the directory "tree" of each mount, as a user of its own.
type scribblers struct {
	c   *cluster
	rng *rand.Rand

	mu      sync.Mutex // guards moments while agents run
	moments []string   // one after each change, in the form of @t=
}

// during runs the agents while fn does, and for some changes before and after.
func (w *scribblers) during(fn func()) {
	var running []*process
	for i := range w.c.All() {
		p := spawn(w.c.t, "scribble", w.c.path(i+1, "tree"), fmt.Sprint(w.rng.Uint64()), fmt.Sprint(1000+i))
		p.follow(func(line string) {
			if strings.HasPrefix(line, "error") {
				w.c.t.Errorf("the agent on mount %d: %s", i+1, line)
				return
			}
			w.mu.Lock()
			defer w.mu.Unlock()
			w.moments = append(w.moments, line)
		})
		running = append(running, p)
	}
	w.await()
	fn()
	w.await()
	for _, p := range running {
		p.finish()
	}
}

// await waits for some further changes.
func (w *scribblers) await() {
	w.c.t.Helper()
	count := func() int {
		w.mu.Lock()
		defer w.mu.Unlock()
		return len(w.moments)
	}
	enough := count() + 30
	waitFor(w.c.t, "files to be changed", func() bool { return count() >= enough })
}

// How the "describe" agent reads files.
const (
	readAlways = "always"
	readOnce   = "once" // for each ctime, which is far cheaper, but relies on a cluster that is known to be right
)

// describeTrees is the "describe" agent. Its arguments are readAlways or readOnce, a mount, and directories in that.
// For each of those, it prints a JSON string with the attributes and a checksum of everything below.
func describeTrees(args []string) error {
	contents := map[string]string{} // by path and attributes
	for _, dir := range args[2:] {
		var text strings.Builder
		top := filepath.Join(args[1], dir)
		err := filepath.WalkDir(top, func(path string, _ fs.DirEntry, err error) error {
			var st unix.Stat_t
			if err = errors.Join(err, unix.Lstat(path, &st)); err != nil {
				return err
			}
			attributes := fmt.Sprintf(".%s mode %o links %d owner %d:%d size %d blocks %d mtime %d ctime %d",
				path[len(top):], st.Mode, st.Nlink, st.Uid, st.Gid, st.Size, st.Blocks, st.Mtim.Nano(), st.Ctim.Nano())
			if st.Mode&unix.S_IFMT == unix.S_IFREG && (args[0] == readAlways || contents[attributes] == "") {
				contents[attributes], err = describeContents(path)
			}
			fmt.Fprintln(&text, attributes, contents[attributes])
			return err
		})
		if err == nil {
			err = json.NewEncoder(os.Stdout).Encode(text.String())
		}
		if err != nil {
			return fmt.Errorf("%s: %w", dir, err)
		}
	}
	return nil
}

func describeContents(path string) (string, error) {
	data, err := os.ReadFile(path)
	note := make([]byte, 64)
	n, noteErr := unix.Getxattr(path, scribbleXattr, note)
	if noteErr != unix.ENODATA {
		err = errors.Join(err, noteErr)
	}
	return fmt.Sprintf("crc %08x note %q", crc32.ChecksumIEEE(data), note[:max(n, 0)]), err
}

// describe returns a description of each directory, as mount n shows it.
func (c *cluster) describe(n int, read string, dirs ...string) []string {
	return describeIn(c.t, c.path(n), read, dirs...)
}

// describeIn is cluster.describe for any mount.
func describeIn(t testing.TB, mount, read string, dirs ...string) []string {
	texts := make([]string, len(dirs))
	out, err := tryShell(agentEnv+`=describe exec "$0" "$@"`, append([]string{os.Args[0], read, mount}, dirs...)...)
	in := json.NewDecoder(strings.NewReader(out))
	for i := 0; i < len(dirs) && err == nil; i++ {
		err = in.Decode(&texts[i])
	}
	if err != nil {
		text := err.Error()
		t.Errorf("%s: %s", mount, text[max(0, len(text)-500):])
	}
	return texts
}

// describeAll returns descriptions by directory. It divides the work among the first three nodes, which have the
// namespace and so need the fewest round trips.
func (c *cluster) describeAll(read string, dirs []string) map[string]string {
	c.t.Helper()
	const mounts = size
	share := func(i int) []string { return dirs[i*len(dirs)/mounts : (i+1)*len(dirs)/mounts] }
	texts := make([][]string, mounts)
	var readers sync.WaitGroup
	for i := range mounts {
		readers.Go(func() { texts[i] = c.describe(i+1, read, share(i)...) })
	}
	if readers.Wait(); c.t.Failed() {
		c.t.FailNow()
	}
	all := map[string]string{}
	for i := range mounts {
		for j, dir := range share(i) {
			all[dir] = texts[i][j]
		}
	}
	return all
}
