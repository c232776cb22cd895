package bench

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"dfs/internal/cli/devcluster"
)

const (
	// The case "lookup" changes a file before one of so many uploads.
	busyOneIn = 10
	// readerMiB is the most memory that dfs backup get and mount should take.
	readerMiB = 256
)

// withRival calls fn with a second site for the binary Backup.Against, which shares the server and the key.
func (s *backupSite) withRival(ctx context.Context, fn func(rival *backupSite) error) error {
	rival := *s
	rival.Binary = s.Against
	rival.target += "-against"
	return onDeployed(ctx, rival.Binary, s.dir, ScaleNodes, func(c *devcluster.Cluster) error {
		rival.cluster = c
		return fn(&rival)
	})
}

// versions compares a first backup and a restore with those of another binary.
func (s *backupSite) versions(ctx context.Context, round int, rival *backupSite) error {
	if err := errors.Join(s.fill(ctx), rival.fill(ctx)); err != nil {
		return err
	}
	backUp := func(site *backupSite) contender {
		return func() (time.Duration, error) {
			unix.Sync()
			return site.startBackup(ctx, onlyOnDemand)
		}
	}
	baseline := filepath.Base(rival.Binary)
	if err := s.race(round, "first backup, by version", baseline, backUp(s), backUp(rival)); err != nil {
		return err
	}
	if err := s.race(round, "restore, by version", baseline, s.restoreAll(ctx), rival.restoreAll(ctx)); err != nil {
		return err
	}
	return s.race(round, "get, by version", baseline, s.getAll(ctx), rival.getAll(ctx))
}

// lookup compares with another binary how long it takes to get one small file from a long chain.
func (s *backupSite) lookup(ctx context.Context, rival *backupSite) error {
	set := fileSet{s.Files, 256}
	s.Progress(fmt.Sprintf("writing %v twice, and backing them up %d times", set, s.Uploads))
	sites := []*backupSite{s, rival}
	if err := inParallel(len(sites), func(k int) error { return sites[k].age(ctx, set) }); err != nil {
		return err
	}
	for round := range max(s.Rounds, 1) {
		get := func(site *backupSite) contender {
			return func() (time.Duration, error) {
				original := set.path(site.cluster, set.count/(round+2))
				to := filepath.Join(s.dir, "got")
				unix.Sync()
				t, err := site.get(ctx, strings.TrimPrefix(original, inMount(site.cluster)), to)
				if err == nil {
					_, err = s.run(ctx, "cmp", original, filepath.Join(to, filepath.Base(original)))
				}
				return t.elapsed, errors.Join(err, os.RemoveAll(to))
			}
		}
		name := fmt.Sprintf("get 1 of %d files after %d uploads", s.Files, s.Uploads)
		if err := s.race(round, name, filepath.Base(rival.Binary), get(s), get(rival)); err != nil {
			return err
		}
	}
	return nil
}

// age writes files, and backs them up Backup.Uploads times. It asks for each upload, because a timer would give a
// slower binary fewer of them.
func (s *backupSite) age(ctx context.Context, set fileSet) error {
	if err := set.write(ctx, s.cluster); err != nil {
		return err
	}
	if _, err := s.startBackup(ctx, onlyOnDemand); err != nil {
		return err
	}
	for i := range s.Uploads {
		if i%busyOneIn == 0 {
			if err := writeFile(set.path(s.cluster, i*set.count/s.Uploads), randomBytes(set.size)); err != nil {
				return err
			}
		}
		if _, err := s.control(ctx, s.cluster, "sync"); err != nil {
			return err
		}
	}
	_, err := s.control(ctx, s.cluster, "stop")
	return err
}

// memory measures the peak resident size of get and of a mount, each of which reads all files.
func (s *backupSite) memory(ctx context.Context) error {
	set := fileSet{s.Files, 256}
	s.Progress("writing " + set.String() + ", and backing them up")
	if err := set.write(ctx, s.cluster); err != nil {
		return err
	}
	if _, err := s.startBackup(ctx, onlyOnDemand); err != nil {
		return err
	}
	got := filepath.Join(s.dir, "got")
	if err := s.measureReader(ctx, nil, "get", s.target, "/tree", "--to", got); err != nil {
		return err
	}
	mounted := filepath.Join(s.dir, "mounted")
	if err := errors.Join(set.check(got), os.Mkdir(mounted, 0o755)); err != nil {
		return err
	}
	return s.measureReader(ctx, func() error {
		_, err := s.run(ctx, "diff", "-rq", got, mounted)
		return err
	}, "mount", s.target, mounted)
}

// measureReader is runReader, and adds the peak resident size of the command to the results.
func (s *backupSite) measureReader(ctx context.Context, use func() error, args ...string) error {
	s.Progress("dfs backup " + args[0])
	state, err := s.runReader(ctx, use, args...)
	if err != nil {
		return err
	}
	peak := float64(state.SysUsage().(*syscall.Rusage).Maxrss) / 1024
	s.addResident(fmt.Sprintf("%s of %d files", args[0], s.Files), []float64{peak}, "target", []float64{readerMiB})
	return nil
}

// runReader runs a subcommand of dfs backup. For a mount, use is called once that is ready, and the command is stopped
// afterwards.
func (s *backupSite) runReader(ctx context.Context, use func() error, args ...string) (*os.ProcessState, error) {
	cmd := exec.CommandContext(ctx, s.Binary, append([]string{"backup", "--identity=" + s.identity}, args...)...)
	cmd.Cancel = func() error { return cmd.Process.Signal(syscall.SIGTERM) }
	stderr, err := cmd.StderrPipe()
	if err != nil {
		return nil, err
	}
	if err := cmd.Start(); err != nil {
		return nil, err
	}
	var said []string
	for lines := bufio.NewScanner(stderr); lines.Scan(); {
		said = append(said, lines.Text())
		if strings.Contains(lines.Text(), " is mounted") {
			err = errors.Join(use(), cmd.Cancel())
		}
	}
	if err := errors.Join(err, cmd.Wait()); err != nil {
		return nil, fmt.Errorf("dfs backup %s: %w: %q", args[0], err, said)
	}
	return cmd.ProcessState, nil
}
