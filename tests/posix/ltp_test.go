package posix

import (
	"bytes"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"
)

var ltp = flag.String("ltp", "", "directory where LTP is installed")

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
var ltpExcluded = map[string]string{}

// TestLTP runs the filesystem cases of the Linux Test Project. Cases that create their own
// filesystem do not exercise dfs and use tmpfs. A failing case is rerun on the local disk, and
// counts as skipped if it fails there too.
func TestLTP(t *testing.T) {
	if *ltp == "" {
		t.Skip("run with make posix LTP=dir")
	}
	w := newWorkspace(t, false)
	dir := filepath.Join(cluster.mount(0), w.dir)
	var cases []string
	for file, wanted := range map[string]*regexp.Regexp{"syscalls": fsCalls, "fs": fsPrograms} {
		list, err := os.ReadFile(filepath.Join(*ltp, "runtest", file))
		if err != nil {
			t.Fatal(err)
		}
		for line := range strings.Lines(string(list)) {
			line = strings.ReplaceAll(strings.TrimSpace(line), "\t", " ")
			if name, _, ok := strings.Cut(line, " "); ok && wanted.MatchString(name) {
				cases = append(cases, line)
			}
		}
	}
	env := []string{
		"LTPROOT=" + *ltp, "PATH=" + filepath.Join(*ltp, "testcases", "bin") + ":" + os.Getenv("PATH"),
		"LTP_SINGLE_FS_TYPE=tmpfs", "LTP_TIMEOUT_MUL=5",
	}
	run := func(dir, program string) (string, int, error) {
		return command(dir, 10*time.Minute, append([]string{"TMPDIR=" + dir}, env...), "sh", "-c", program)
	}
	failed := func(_ string, code int, _ error) bool { return code != 0 && code != 32 }
	disk := filepath.Join(cluster.dir, "disk") // accessible to other users, unlike t.TempDir
	if err := os.Mkdir(disk, 0o755); err != nil {
		t.Fatal(err)
	}
	const parallelism = 1 // some cases race for the first free loop device
	reportSuite(t, "LTP", inParallel(parallelism, cases, func(line string) outcome {
		name, program, _ := strings.Cut(line, " ")
		o := outcome{part: strings.TrimRight(strings.TrimSuffix(name, "_64"), "0123456789ABCDEF")}
		switch out, code, err := run(dir, program); {
		case code == 0:
			o.passed++
		case code == 32 || ltpExcluded[name] != "":
			o.skipped++
		case failed(run(disk, program)):
			o.skipped++
			fmt.Printf("%s fails on the disk as well: %s\n", name, failureLine(out))
		default:
			o.failed++
			o.failures = append(o.failures, fmt.Sprintf("%s: %v: %s", name, err, failureLine(out)))
		}
		return o
	}))
}

// failureLine returns the line of a case's output that best explains its failure.
func failureLine(out string) string {
	lines := bytes.Split(bytes.TrimSpace([]byte(out)), []byte("\n"))
	for _, word := range []string{"TFAIL", "TBROK"} {
		for _, line := range lines {
			if bytes.Contains(line, []byte(word)) {
				return string(line)
			}
		}
	}
	return string(lines[len(lines)-1])
}
