package posix

import (
	"errors"
	"flag"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"dfs/internal/linux/mountpoint"
)

var (
	xfstests      = flag.String("xfstests", "", "directory where xfstests was built")
	xfstestsGroup = flag.String("group", "auto", "group of xfstests from which the cases are taken")
)

// xfstestsExcluded maps known failures to their entries in exclusions.txt.
var xfstestsExcluded = map[string]string{
	"generic/003": "atime",
	"generic/424": "statx",
	"generic/504": "F_GETLK, /proc/locks",
	"generic/568": "fallocate",
	"generic/701": "fallocate",
}

// Every excluded third-party test refers to an entry in exclusions.txt.
func TestSuiteExclusionsHaveReasons(t *testing.T) {
	text, err := os.ReadFile("exclusions.txt")
	if err != nil {
		t.Fatal(err)
	}
	for _, table := range []map[string]string{xfstestsExcluded, ltpExcluded} {
		for name, reason := range table {
			if !strings.Contains(string(text), "\n"+reason+": ") {
				t.Errorf("%s is excluded because of %q, which is not in exclusions.txt", name, reason)
			}
		}
	}
}

// limits overrides ulimit to set only soft limits, capped at the hard limits, which root cannot
// raise in a container.
const limits = `ulimit() { builtin ulimit -S "$@" 2>/dev/null || builtin ulimit -S "$1" hard; }
`

// TestXfstests runs the generic cases of xfstests in FUSE mode. The test filesystem is the shared cluster's
// first mount, and the scratch filesystem belongs to a second cluster. Each case runs by itself, so that
// a hang does not block the rest. The test leaves that first mount stopped, so it must run last.
func TestXfstests(t *testing.T) {
	needSuite(t, *xfstests, "tests/generic/group.list")
	names := chosen(t, xfstestsCases(t))
	cluster.start(t)
	test := xfstestsMountOf("c")
	scratch := xfstestsMountOf("scratch")
	mustSucceed(t, errors.Join(test.takeOver(), scratch.create()))
	defer func() { mustSucceed(t, test.stop()) }()
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	mustSucceed(t, err)
	defer listener.Close()
	var queued atomic.Uint64
	go serveMounts(listener, map[string]suiteMount{test.data: test, scratch.data: scratch}, &queued)

	dir := filepath.Join(cluster.dir, "xfstests")
	installScripts(t, dir, "mount", "umount", "df", "xfstest")
	mustSucceed(t, os.WriteFile(dir+"/functions", []byte(limits), 0o644))
	mustSucceed(t, os.WriteFile(dir+"/options", nil, 0o644)) // to ignore the host's settings
	runner := []string{
		"env", "PATH=" + dir + ":" + os.Getenv("PATH"), "TMPDIR=/tmp", "FSTYP=fuse", "FUSE_SUBTYP=.dfs",
		"HOST_OPTIONS=" + dir + "/options", "BASH_ENV=" + dir + "/functions",
		"TEST_DEV=" + test.data, "TEST_DIR=" + test.dir, "SCRATCH_DEV=" + scratch.data, "SCRATCH_MNT=" + scratch.dir,
		fmt.Sprint("DFS_MOUNT_PORT=", listener.Addr().(*net.TCPAddr).Port), "xfstest",
	}
	reportSuite(t, "xfstests", inParallel(1, names, func(name string) outcome {
		o := outcome{part: name}
		if need := unmetNeed(name); need != "" {
			o.verdict(name, "not started, because it calls "+need, "", nil, "")
			return o
		}
		out, _, err := sandboxed(*xfstests, suiteDir, nil, append(slices.Clip(runner), name)...)
		skip := ""
		if err == nil {
			_, skip, _ = strings.Cut(out, "[not run] ")
			skip, _, _ = strings.Cut(skip, "\n")
		}
		o.verdict(name, skip, xfstestsExcluded[name], err, out)
		queued.Add(scratch.queued())
		err = scratch.stop()
		if o.failed > 0 || diskIsFilling() { // what the case has left must not fail the next one
			queued.Add(test.queued())
			err = errors.Join(err, test.remove(), scratch.remove(), test.create(), scratch.create())
		}
		if err != nil {
			t.Errorf("after %s: %v", name, err)
		}
		return o
	}))
	fmt.Println("changes queued for write-back:", queued.Load()+test.queued())
}

// unmetNeeds matches the calls with which a case skips itself, because they need a block device or an
// operation that dfs lacks. A call that is indented may be conditional, and does not match.
var unmetNeeds = regexp.MustCompile(`(?m)^(_require_(` +
	`(scratch|test)_(reflink|dedupe)|scratch_(encryption|verity|swapfile|shutdown)|dm_target|log_writes|quota|` +
	`(block|local)_device "?\$(SCRATCH|TEST)_DEV"?|xfs_io_command "?(fiemap|fcollapse|finsert|exchangerange)"?` +
	`)|_scratch_mkfs_sized)\s`)

// unmetNeed returns the call that keeps a case from running, or "" if it knows of none.
func unmetNeed(name string) string {
	if slices.Contains(kernelSettingCases, name) {
		return "for a change of the kernel's settings"
	}
	script, _ := os.ReadFile(filepath.Join(*xfstests, "tests", name)) // an unreadable case fails when it runs
	return strings.TrimSpace(string(unmetNeeds.Find(script)))
}

// diskIsFilling reports whether the clusters use more than a quarter of their disk.
func diskIsFilling() bool {
	var disk unix.Statfs_t
	return unix.Statfs(cluster.dir, &disk) != nil || disk.Bfree < disk.Blocks/4*3
}

// xfstestsCases returns the generic cases of the chosen group.
func xfstestsCases(t *testing.T) (names []string) {
	list, err := os.ReadFile(filepath.Join(*xfstests, "tests/generic/group.list"))
	mustSucceed(t, err)
	for line := range strings.Lines(string(list)) {
		words := strings.Fields(line)
		if !strings.HasPrefix(line, "#") && slices.Contains(words, *xfstestsGroup) {
			names = append(names, "generic/"+words[0])
		}
	}
	return names
}

// serveMounts starts and stops mounts for the scripts mount and umount. If the scripts did that
// themselves, dfs would run in the sandbox, where it cannot see all processes and so has no idmapped mounts.
func serveMounts(listener net.Listener, mounts map[string]suiteMount, queued *atomic.Uint64) {
	for {
		conn, err := listener.Accept()
		if err != nil {
			return
		}
		var verb, source, options string
		_, err = fmt.Fscanln(conn, &verb, &source, &options)
		m, known := mounts[source]
		switch {
		case err != nil:
		case !known:
			err = fmt.Errorf("%s is not a data directory", source)
		case verb == "start":
			err = m.start(options)
		default:
			queued.Add(m.queued())
			err = m.stop()
		}
		if err != nil {
			fmt.Fprintf(conn, "error %q\n", err)
		} else {
			fmt.Fprintln(conn, "ok", m.dir)
		}
		conn.Close()
	}
}

// xfstestsMountOf is suiteMountOf with another mount point for a client. generic/241 runs dbench, which cannot work
// below a directory named client1; see findings/dbench-rewrites-directory.sh.
func xfstestsMountOf(name string) suiteMount {
	m := suiteMountOf(name)
	if *clientsFlag {
		m.dir = filepath.Join(m.cluster, "mount")
	}
	return m
}

// create starts a new cluster, and leaves the mount stopped.
func (m suiteMount) create() error {
	if err := cluster.startNodes(filepath.Base(m.cluster)); err != nil {
		return err
	}
	return m.takeOver()
}

// takeOver ends the mount that a new cluster has started, because xfstests mounts with its own options.
func (m suiteMount) takeOver() error {
	return errors.Join(suiteMountOf(filepath.Base(m.cluster)).stop(), os.MkdirAll(m.dir, 0o755))
}

// remove stops the cluster and deletes its files.
func (m suiteMount) remove() error {
	if err := errors.Join(m.stop(), cluster.dfs("dev", "stop", m.cluster)); err != nil {
		return err
	}
	return os.RemoveAll(m.cluster)
}

var mountSettings = regexp.MustCompile(`(?m)^(suid|dev|atime) = .*\n`)

// start starts the node or the client, unless it is running.
func (m suiteMount) start(options string) error {
	if mountpoint.StateOf(m.dir) == mountpoint.Live {
		return nil
	}
	if *clientsFlag {
		return cluster.dfs("mount", "-o", options, m.data, m.dir)
	}
	config := filepath.Join(m.data, "..", "node.toml")
	text, err := os.ReadFile(config)
	if err != nil {
		return err
	}
	settings := "suid = true\ndev = true\n"
	if slices.Contains(strings.Split(options, ","), "noatime") {
		settings += "atime = \"noatime\"\n"
	}
	if err := os.WriteFile(config, []byte(settings+mountSettings.ReplaceAllString(string(text), "")), 0o600); err != nil {
		return err
	}
	return cluster.dfs("dev", "restart", m.cluster, nodeID(0))
}

// stop ends the node or the client, if it is running, which unmounts it.
func (m suiteMount) stop() error {
	state := mountpoint.StateOf(m.dir)
	if state == mountpoint.Free {
		return nil
	}
	if state == mountpoint.Stale {
		return fmt.Errorf("the process of %s has crashed", m.dir)
	}
	text, err := os.ReadFile(filepath.Join(m.data, "lock"))
	if err != nil {
		return err
	}
	pid, err := strconv.Atoi(strings.TrimSpace(string(text)))
	if err != nil {
		return err
	}
	process, err := unix.PidfdOpen(pid, 0)
	if err != nil {
		return err
	}
	defer unix.Close(process)
	if err := unix.PidfdSendSignal(process, unix.SIGTERM, nil, 0); err != nil {
		return err
	}
	for deadline := time.Now().Add(time.Minute); time.Now().Before(deadline); {
		if exited, _ := unix.Poll([]unix.PollFd{{Fd: int32(process), Events: unix.POLLIN}}, 1000); exited > 0 {
			return nil
		}
	}
	return fmt.Errorf("the process of %s does not exit", m.dir)
}
