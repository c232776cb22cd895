package posix

import (
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"dfs/internal/api/control"
)

var (
	xfstests      = flag.String("xfstests", "", "directory where xfstests was built")
	xfstestsGroup = flag.String("xfstests-group", "quick", "xfstests group to run")
	xfstestsCases = flag.String("xfstests-cases", "", "cases to run instead of a group: \"generic/001 generic/002\"")
	xfstestsLimit = flag.Duration("xfstests-limit", 10*time.Minute, "timeout per xfstests case")
)

// xfstestsExcluded maps known failures to their entries in exclusions.txt.
var xfstestsExcluded = map[string]string{
	"generic/003": "atime",
	"generic/424": "statx",
	"generic/504": "F_GETLK, /proc/locks",
	"generic/568": "fallocate",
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

// mountScript replaces mount(8). It starts the node that owns the mount point, passing noatime
// through the node's configuration, and applies kernel options with a remount. Any other target
// gets a bind mount, which mimics mounting a block device twice.
const mountScript = `#!/bin/bash
dir=${!#} options=
[[ " $* " == *" -t fuse.dfs "* ]] || exec %[1]s "$@"
while getopts "o:t:" o; do [ $o != o ] || options=$options,$OPTARG; done
if [[ $dir != */mnt[0-9] ]]; then
	[[ ${*: -2:1} =~ ^(.*)/node([0-9])/data$ ]] || { echo "mount: ${*: -2:1}: not a node" >&2; exit 32; }
	own=${BASH_REMATCH[1]}/mnt${BASH_REMATCH[2]}
	mountpoint -q "$own" || "$0" -t fuse.dfs "${*: -2:1}" "$own" || exit 32
	%[1]s --bind "$own" "$dir" || exit 32
elif [[ ,$options, != *,remount,* ]]; then
	! mountpoint -q "$dir" || { echo "mount: $dir: already mounted" >&2; exit 32; }
	config=${dir%%/*}/node${dir##*/mnt}/node.toml
	sed -i '/^atime = /d' "$config"
	[[ ,$options, != *,noatime,* ]] || sed -i '1i atime = "noatime"' "$config"
	%[2]s dev restart "$(dirname "$dir")" "${dir##*/mnt}" >&2 || exit 32
fi
options=$(tr , '\n' <<<"$options" | grep -xE 'r[ow]|(no)?(suid|dev|exec|(dir|rel)?atime)' | paste -sd ,)
[ -z "$options" ] || exec %[1]s -o "remount,bind,$options" "$dir"
`

// unmountScript replaces umount(8). It translates a node's data directory to its mount point, and
// stops the node after its last mount, or it would mount again.
const unmountScript = `#!/bin/bash
args=()
for a; do [[ $a =~ ^(.*)/node([0-9])/data$ ]] && a=${BASH_REMATCH[1]}/mnt${BASH_REMATCH[2]}; args+=("$a"); done
data=$(findmnt -n -t fuse.dfs -o SOURCE -M "${args[-1]}")
last=$(findmnt -n -t fuse.dfs -o SOURCE | grep -cxF "$data")
%s "${args[@]}" || exit
[ -n "$data" ] && [ "$last" = 1 ] && kill "$(cat "$data/lock")" || exit 0
while [ -S "$data/` + control.SocketName + `" ]; do sleep 0.05; done
`

// dfScript replaces df(1). It strips the subtype from the filesystem type.
const dfScript = `#!/bin/bash
set -o pipefail
%s "$@" | sed 's/fuse\.dfs/fuse    /'
`

// limits overrides ulimit to set only soft limits, capped at the hard limits, which root cannot
// raise in a container.
const limits = `ulimit() { builtin ulimit -S "$@" 2>/dev/null || builtin ulimit -S "$1" hard; }
`

// xfstestsPrograms writes the replacement scripts to a directory and returns its path.
func xfstestsPrograms(t *testing.T) string {
	t.Helper()
	dir := t.TempDir()
	for name, script := range map[string]string{"mount": mountScript, "umount": unmountScript, "df": dfScript} {
		real, err := exec.LookPath(name)
		if err != nil {
			t.Fatal(err)
		}
		text := fmt.Sprintf(script, real, cluster.binary)
		if !strings.Contains(script, "%[2]s") {
			text = fmt.Sprintf(script, real)
		}
		if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o755); err != nil {
			t.Fatal(err)
		}
	}
	return dir
}

// TestXfstests runs a group of xfstests in FUSE mode. The test filesystem is the shared cluster's
// first mount, and the scratch filesystem belongs to a second cluster. Mounting starts a node and
// unmounting stops it. Some cases are skipped unless the users named in the xfstests README exist.
func TestXfstests(t *testing.T) {
	if *xfstests == "" {
		t.Skip("run with make posix XFSTESTS=dir")
	}
	newWorkspace(t, false)
	scratch := filepath.Join(cluster.dir, "scratch")
	if err := cluster.startNodes("scratch"); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := cluster.dfs("dev", "stop", scratch); err != nil {
			t.Error(err)
		}
	})
	test := filepath.Join(cluster.dir, "c")
	for _, c := range []string{test, scratch} {
		config := filepath.Join(c, "node1", "node.toml")
		text, err := os.ReadFile(config)
		if err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(config, []byte("suid = true\ndev = true\n"+string(text)), 0o600); err != nil {
			t.Fatal(err)
		}
		if err := cluster.dfs("dev", "restart", c, mountOwner(0)); err != nil {
			t.Fatal(err)
		}
	}
	results := t.TempDir()
	excluded := filepath.Join(results, "excluded")
	var names string
	for name := range xfstestsExcluded {
		names += name + "\n"
	}
	options := filepath.Join(results, "options")         // empty, to ignore the host's settings
	functions := filepath.Join(cluster.dir, "functions") // readable by other users
	for file, text := range map[string]string{excluded: names, options: "", functions: limits} {
		if err := os.WriteFile(file, []byte(text), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	env := []string{"PATH=" + xfstestsPrograms(t) + ":" + os.Getenv("PATH"), "FSTYP=fuse", "FUSE_SUBTYP=.dfs",
		"RESULT_BASE=" + results, "HOST_OPTIONS=" + options, "BASH_ENV=" + functions,
		"TEST_DEV=" + filepath.Join(test, "node1", "data"), "TEST_DIR=" + filepath.Join(test, "mnt1"),
		"SCRATCH_DEV=" + filepath.Join(scratch, "node1", "data"), "SCRATCH_MNT=" + filepath.Join(scratch, "mnt1"),
		"DIFF_LENGTH=40"}
	args := append([]string{"-n", "-E", excluded}, strings.Fields(*xfstestsCases)...)
	if *xfstestsCases == "" {
		args = append(args, "-g", *xfstestsGroup,
			"-x", "shutdown,clone,dedupe,fiemap,quota,log,encrypt,verity,casefold,scrub,swap,freeze,blockdev,dangerous,mount")
	}
	list, _, err := command(*xfstests, time.Minute, env, "./check", args...)
	cases := xfstestsCase.FindAllStringSubmatch(list, -1)
	if len(cases) == 0 {
		t.Fatalf("nothing to run: %v\n%s", err, list)
	}
	var all []outcome
	for _, c := range cases {
		o := outcome{part: c[1], skipped: 1}
		if c[2] == "" {
			o = runXfstest(t, env, c[1])
		}
		all = append(all, o)
	}
	reportSuite(t, "xfstests", all)
}

// xfstestsCase matches a line of "check -n": a case name, and a marker if it is excluded.
var xfstestsCase = regexp.MustCompile(`(?m)^(\w+/\d+)[ \t]*(\[expunged\])?[ \t]*$`)

// runXfstest runs one case with its own timeout, so that a hang does not block the rest.
func runXfstest(t *testing.T, env []string, name string) outcome {
	o, began := outcome{part: name}, time.Now()
	out, _, err := command(*xfstests, *xfstestsLimit, env, "./check", name)
	o.took = time.Since(began)
	status := "passed"
	switch _, reason, notRun := strings.Cut(out, "[not run] "); {
	case notRun:
		reason, _, _ = strings.Cut(reason, "\n")
		status, o.skipped = "not run: "+reason, 1
	case err != nil:
		// out includes the diff.
		status, o.failed, o.failures = "FAILED", 1, []string{fmt.Sprintf("%s: %v\n%s", name, err, out)}
	default:
		o.passed = 1
	}
	fmt.Printf("%s %s, %.0f s\n", name, status, o.took.Seconds()) // progress; a full run takes an hour
	return o
}
