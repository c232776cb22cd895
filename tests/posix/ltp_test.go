package posix

import (
	"errors"
	"flag"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"dfs/internal/linux/mountpoint"
)

var ltp = flag.String("ltp", "", "directory where LTP was built")

// fsCalls matches the LTP cases that test filesystem system calls.
var fsCalls = regexp.MustCompile(`^(access|chdir|chmod|chown|chroot|copy_file_range|creat|dup|execve|` +
	`fallocate|fchdir|fchmod|fchmodat|fchown|fchownat|fcntl|fdatasync|fgetxattr|flistxattr|flock|` +
	`fremovexattr|fsetxattr|fstat|fstatfs|fstatat|fsync|ftruncate|getcwd|getdents|getxattr|lchown|` +
	`lgetxattr|link|linkat|listxattr|llistxattr|llseek|lremovexattr|lseek|lstat|mkdir|mkdirat|mknod|` +
	`mknodat|mmap|msync|name_to_handle_at|open|openat|open_by_handle_at|posix_fadvise|pread|preadv|` +
	`pwrite|pwritev|read|readdir|readahead|readlink|readlinkat|readv|removexattr|rename|renameat|rmdir|` +
	`sendfile|setxattr|stat|statfs|statvfs|statx|symlink|symlinkat|sync_file_range|truncate|umask|` +
	`unlink|unlinkat|utime|utimes|utimensat|write|writev)[0-9]+[A-Z]?(_64)?$`)

// fsPrograms matches the stress tests in runtest/fs, except those that run for minutes.
var fsPrograms = regexp.MustCompile(`^(fs_inod|linker|openfile|inode|stream|ftest|lftest|fs_di|fs_racer|` +
	`gf0[2-5]|gf19|gf2[78]|rwtest05|acl_[a-z_]+)[0-9]*$`)

// ltpExcluded maps known failures to their entries in exclusions.txt.
var ltpExcluded = map[string]string{"fallocate04": "fallocate", "fallocate05": "fallocate", "fallocate06": "fallocate"}

// Exit codes of a case.
const (
	ltpNotApplicable = 32
	commandNotFound  = 127
)

// TestLTP runs the filesystem cases of the Linux Test Project. A case counts as passed only if it has
// used dfs. A failing case is rerun on the local disk, and counts as skipped if it fails there too.
func TestLTP(t *testing.T) {
	needSuite(t, *ltp, "lib/libltp.a")
	programs := ltpCases(t)
	names := chosen(t, slices.Sorted(maps.Keys(programs)))
	cluster.start(t)
	mount := suiteMountOf("c")
	mustSucceed(t, mountpoint.Remount(mount.dir, 0)) // suid and dev
	var queued uint64
	env := installLTP(t)
	const parallelism = 1 // some cases race for the first free loop device
	reportSuite(t, "LTP", inParallel(parallelism, names, func(name string) outcome {
		r := runLTP(filepath.Join(mount.dir, name), env, programs[name])
		skip := ""
		switch {
		case r.code == commandNotFound, errors.Is(r.err, errTimedOut):
		case r.code == ltpNotApplicable, slices.Contains(kernelSettingCases, name):
			skip = ltpReason(r.out)
		case strings.Contains(r.out, "the case mounts another filesystem"), r.err == nil && !r.usedDir:
			skip = "does not use dfs"
		case r.err != nil && ltpExcluded[name] == "":
			control := runLTP(filepath.Join(cluster.dir, "disk", name), env, programs[name])
			if control.usedDir && control.err != nil && control.code != ltpNotApplicable {
				skip = "fails on ext4 too: " + ltpReason(r.out)
			}
		}
		o := outcome{part: strings.TrimRight(strings.TrimSuffix(name, "_64"), "0123456789ABCDEF")}
		exclusion := ""
		if strings.Contains(r.out, "TFAIL") { // the case has reached its checks
			exclusion = ltpExcluded[name]
		}
		o.verdict(name, skip, exclusion, r.err, r.out)
		if diskIsFilling() { // the history keeps the files that the case has deleted
			queued += mount.queued()
			if err := errors.Join(mount.remove(), cluster.startNodes("c"), mountpoint.Remount(mount.dir, 0)); err != nil {
				t.Errorf("after %s: %v", name, err)
			}
		}
		return o
	}))
	fmt.Println("changes queued for write-back:", queued+mount.queued())
}

// ltpCases returns the command line of each case.
func ltpCases(t *testing.T) map[string]string {
	programs := map[string]string{}
	for file, wanted := range map[string]*regexp.Regexp{"syscalls": fsCalls, "fs": fsPrograms} {
		list, err := os.ReadFile(filepath.Join(*ltp, "runtest", file))
		mustSucceed(t, err)
		for line := range strings.Lines(string(list)) {
			line = strings.ReplaceAll(strings.TrimSpace(line), "\t", " ")
			if name, program, ok := strings.Cut(line, " "); ok && wanted.MatchString(name) {
				programs[name] = program
			}
		}
	}
	return programs
}

// installLTP links the programs of the source tree into one directory, where the cases look for each
// other. It returns their environment.
func installLTP(t *testing.T) []string {
	root := filepath.Join(cluster.dir, "ltp")
	bin := filepath.Join(root, "testcases", "bin")
	installScripts(t, bin, "mkfs.fuse")
	install := func(path string, d fs.DirEntry, err error) error {
		if extension := filepath.Ext(path); err != nil || d.IsDir() || extension != "" && extension != ".sh" {
			return err
		}
		source := filepath.Join(*ltp, path)
		target := filepath.Join(bin, d.Name())
		_ = os.Remove(target) // some names repeat, such as Makefile
		if unix.Access(source, unix.X_OK) == nil {
			return os.Symlink(filepath.Join(suiteDir, path), target)
		}
		script, err := os.ReadFile(source) // some scripts are executable only once they are installed
		if err != nil {
			return err
		}
		return os.WriteFile(target, script, 0o755)
	}
	for _, dir := range []string{"testcases/lib", "testcases/kernel/syscalls", "testcases/kernel/fs"} {
		mustSucceed(t, fs.WalkDir(os.DirFS(*ltp), dir, install))
	}
	library := filepath.Join(root, "mount.so")
	out, _, err := command(suiteScripts, *limitFlag, nil, "cc", "-shared", "-fPIC", "-o", library, "ltp_mount.c")
	if err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
	return []string{
		"LTPROOT=" + root, "PATH=" + bin + ":" + os.Getenv("PATH"), "LD_PRELOAD=" + library,
		"LTP_SINGLE_FS_TYPE=fuse", "LTP_DEV_FS_TYPE=fuse", "LTP_TIMEOUT_MUL=10",
	}
}

// An ltpRun is the result of one case.
type ltpRun struct {
	out     string
	code    int
	err     error
	usedDir bool // the case has made something in its temporary directory
}

// runLTP runs a case, with its temporary directory and its device in a new directory.
func runLTP(dir string, env []string, program string) (r ltpRun) {
	defer os.RemoveAll(dir)
	tmp := filepath.Join(dir, "tmp")
	device := filepath.Join(dir, "device")
	unused := time.Unix(1, 0)
	r.err = errors.Join(os.MkdirAll(device, 0o755), os.Mkdir(tmp, 0o755), os.Chmod(tmp, 0o777),
		os.Chtimes(tmp, unused, unused))
	if r.err != nil {
		return r
	}
	args := slices.Concat([]string{"env", "TMPDIR=" + tmp, "DFS_LTP_DEVICE=" + device}, env)
	r.out, r.code, r.err = sandboxed(*ltp, tmp, nil, append(args, "sh", "-c", program)...)
	info, err := os.Stat(tmp)
	r.usedDir = err != nil || !info.ModTime().Equal(unused)
	return r
}

// ltpReason returns the line of a case's output that best explains why it has not passed.
func ltpReason(out string) string {
	for _, word := range []string{"TFAIL", "TBROK", "TCONF"} {
		for line := range strings.Lines(out) {
			if strings.Contains(line, word) {
				return strings.TrimSpace(line)
			}
		}
	}
	return "no reason given"
}
