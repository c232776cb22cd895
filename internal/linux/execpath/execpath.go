package execpath

import (
	"os"
	"path/filepath"
	"strings"
	"unsafe"

	"golang.org/x/sys/unix"

	"dfs/internal/leaf/errs"
)

// The path is found at the start, before the working directory or a link can change.
var path, pathErr = find()

// Get returns the absolute path by which this process was started. The path may have symbolic links, and may
// lead to another file by now, or to none.
//
// For a process that was started through a descriptor, through /proc or by an interpreter, Get returns the path
// that its file had at the start. Get fails with errs.IO if that is unknown too, as without /proc.
func Get() (string, error) { return path, pathErr }

func find() (string, error) {
	started := execName()
	if !filepath.IsAbs(started) {
		dir, _ := unix.Getwd() // unlike os.Getwd, it does not look at $PWD, which may be in a paused mount
		started = filepath.Join(dir, started)
	}
	lasting := filepath.IsAbs(started) && !strings.HasPrefix(started, "/proc/") && !strings.HasPrefix(started, "/dev/fd/")
	if lasting && isRunning(started) {
		return started, nil
	}
	resolved, err := os.Executable()
	if err != nil {
		return "", errs.Wrap(errs.IO, err, "locate the dfs binary")
	}
	return resolved, nil
}

func isRunning(path string) bool {
	file, err := os.Stat(path)
	if err != nil {
		return false
	}
	running, err := os.Stat("/proc/self/exe")
	return err == nil && os.SameFile(file, running)
}

// execName returns the first argument of the execve(2) that has started this process, or "".
// os.Args[0] is only what the parent has chosen to say.
func execName() string {
	const atExecFn = 31 // AT_EXECFN in getauxval(3)
	vector, _ := unix.Auxv()
	for _, entry := range vector {
		if entry[0] == atExecFn {
			return unix.BytePtrToString((*byte)(unsafe.Add(nil, entry[1]))) // on the first stack, outside Go's heap
		}
	}
	return ""
}
