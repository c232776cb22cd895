package bench

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"time"
)

// The tool workloads copy a tree of sourceEntries entries, of which one in sourceFanOut is a
// directory. Its files have up to treeLargest bytes.
const (
	sourceEntries = 2546
	sourceFanOut  = 12
)

// tool runs a program in dir. It shields git from the user's configuration and repository.
func tool(dir, program string, args ...string) error {
	cmd := exec.Command(program, args...)
	cmd.Dir = dir
	cmd.Env = []string{"PATH=" + os.Getenv("PATH"), "GIT_CONFIG_GLOBAL=/dev/null", "GIT_CONFIG_NOSYSTEM=1"}
	out, err := cmd.CombinedOutput()
	if errors.Is(err, exec.ErrNotFound) {
		return fmt.Errorf("%w; install it, or choose other workloads with --only", err)
	}
	if err != nil {
		return fmt.Errorf("%s %s: %w: %s", program, strings.Join(args, " "), err, bytes.TrimSpace(out))
	}
	return nil
}

// source returns the path of a tree on the local disk, which it creates on first use.
func (r *run) source() (string, error) {
	top := filepath.Join(r.scratch, "source")
	if _, err := os.Stat(top); err == nil {
		return top, nil
	}
	dir, p := top, randomBytes(treeLargest+r.scaled(sourceEntries))
	for i := range r.scaled(sourceEntries) {
		var err error
		if i%sourceFanOut == 0 {
			dir = filepath.Join(top, fmt.Sprint("dir", i/(4*sourceFanOut)))
			if i%(4*sourceFanOut) != 0 {
				dir = filepath.Join(dir, fmt.Sprint("below", i))
			}
			err = os.MkdirAll(dir, 0o755)
		} else {
			err = os.WriteFile(filepath.Join(dir, fmt.Sprint("file", i)), p[i:][:1+i*7919%treeLargest], 0o644)
		}
		if err != nil {
			return "", err
		}
	}
	return top, nil
}

// timeTool measures a program that handles each entry of the source tree once.
func (r *run) timeTool(program string, args ...string) error {
	r.resetCPU()
	return r.time(r.scaled(sourceEntries), func() error { return tool(r.dir(0), program, args...) })
}

// archive returns the path of a tar file of the source tree, on the local disk.
func (r *run) archive() (string, error) {
	source, err := r.source()
	if err != nil {
		return "", err
	}
	return source + ".tar", tool(r.scratch, "tar", "-cf", "source.tar", "--exclude=.git", filepath.Base(source))
}

func untar(r *run) error {
	archive, err := r.archive()
	if err != nil {
		return err
	}
	return r.timeTool("tar", "-xf", archive)
}

// firstGrep searches a new copy of the source tree, through a mount that has not written it.
func firstGrep(r *run) error {
	archive, err := r.archive()
	if err != nil {
		return err
	}
	const prepare = `mkdir searched && tar -xf "$0" -C searched && find searched -type d -exec sync {} +`
	if err := tool(r.dir(0), "sh", "-c", prepare, archive); err != nil {
		return err
	}
	// The status of grep is 1 if it has read all files and found nothing.
	return r.timeTool("sh", "-c", `grep -r absent "$0"; test $? = 1`, filepath.Join(r.dir(1), "searched"))
}

// untarAndRemoveWhenBusy unpacks and removes the source tree while other processes want all
// processors. It counts each entry once.
func untarAndRemoveWhenBusy(r *run) error {
	const busyLoops = 8
	archive, err := r.archive()
	if err != nil {
		return err
	}
	for range busyLoops {
		loop := exec.Command("sh", "-c", "while :; do :; done")
		loop.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
		if err := loop.Start(); err != nil {
			return err
		}
		defer func() {
			_ = loop.Process.Kill()
			_ = loop.Wait()
		}()
	}
	return r.timeTool("sh", "-c", `mkdir busy && tar -xf "$0" -C busy && rm -rf busy`, archive)
}

// copyAndMove runs a script that starts cp and then mv for each file, so no process changes more
// than one file. It counts files.
func copyAndMove(r *run) error {
	const script = `mkdir script; for i in $(seq $1); do cp "$0" script/$i.new; mv script/$i.new script/$i; done`
	original := filepath.Join(r.scratch, "original")
	if err := writeFile(original, randomBytes(page)); err != nil {
		return err
	}
	files := r.scaled(smallFiles / 4)
	return r.time(files, func() error { return tool(r.dir(0), "sh", "-ec", script, original, fmt.Sprint(files)) })
}

// syncAfterUntar measures only the sync(1) that follows each of several untars.
func syncAfterUntar(options ...string) func(*run) error {
	return func(r *run) error {
		const untars = 5
		for range untars {
			dir, err := os.MkdirTemp(r.dir(0), "untar")
			if err != nil {
				return err
			}
			if err := tool(dir, "tar", "-xf", filepath.Join(r.scratch, "source.tar")); err != nil {
				return err
			}
			err = r.time(1, func() error { return tool(r.scratch, "sync", append(options, dir)...) })
			if err := errors.Join(err, os.RemoveAll(dir)); err != nil {
				return err
			}
		}
		return nil
	}
}

// tarLive and tarSnapshot archive the untarred tree through the last mount, which has not written it.
func tarLive(cold bool) func(*run) error {
	return func(r *run) error { return r.timeTar(r.dir(len(r.mounts)-1), cold) }
}

func tarSnapshot(cold bool) func(*run) error {
	return func(r *run) error {
		snapshot := filepath.Join(r.mounts[len(r.mounts)-1], "@snapshots", r.workDir)
		if err := os.Mkdir(snapshot, 0o755); err != nil {
			return fmt.Errorf("%w; this workload needs dfs, so use --alone or --against", err)
		}
		return errors.Join(r.timeTar(filepath.Join(snapshot, r.workDir), cold), os.Remove(snapshot))
	}
}

func (r *run) timeTar(dir string, cold bool) (err error) {
	args := []string{"-cf", "/dev/zero", "-C", dir, "source"} // for /dev/null, tar would read no file
	if cold {
		err = r.dropCache(dir)
	} else {
		err = tool(r.scratch, "tar", args...)
	}
	if err != nil {
		return err
	}
	return r.timeTool("tar", args...)
}

func gitClone(r *run) error {
	source, err := r.source()
	if err != nil {
		return err
	}
	if _, err := os.Stat(filepath.Join(source, ".git")); err != nil {
		for _, args := range []string{
			"init -q", "add -A", "-c user.name=dfs -c user.email=dfs@localhost -c gc.auto=0 commit -qm tree",
			"repack -qad",
		} {
			if err := tool(source, "git", strings.Fields(args)...); err != nil {
				return err
			}
		}
	}
	return r.timeTool("git", "clone", "-q", "--no-hardlinks", source, "clone")
}

// gitStatus measures three runs on the unchanged clone.
func gitStatus(r *run) error {
	// Git reads the files that are from the same second as its index, so a faster clone would cost more here.
	later := time.Now().Add(time.Second)
	err := os.Chtimes(filepath.Join(r.dir(0), "clone", ".git", "index"), later, later)
	for i := 0; i < 3 && err == nil; i++ {
		err = r.time(r.scaled(sourceEntries), func() error { return tool(r.dir(0), "git", "-C", "clone", "status", "-s") })
	}
	return err
}

func removeUntarred(r *run) error { return r.timeTool("rm", "-rf", "source") }

// parallelDD writes three copies of the large file straight to the local disk. That bounds the
// sequential rate of three replicas on one machine. It counts the bytes of one copy.
func parallelDD(r *run) error {
	n := r.fileSize
	name := func(k int) string { return filepath.Join(r.scratch, fmt.Sprint("dd", k)) }
	err := r.time(n, func() error {
		return inParallel(3, func(k int) error {
			return tool(r.scratch, "dd", "if=/dev/zero", "of="+name(k), "bs=1M", fmt.Sprint("count=", n), "conv=fsync")
		})
	})
	if err != nil {
		return err
	}
	return errors.Join(os.Remove(name(0)), os.Remove(name(1)), os.Remove(name(2)))
}
