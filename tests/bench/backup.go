package bench

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"dfs/internal/cli/devcluster"
)

// Backup configures the benchmark of dfs backup, on temporary clusters of three nodes with TCP and TLS
// and a MinIO server. Its baseline is restic, which reads a snapshot and writes to the same server.
type Backup struct {
	Binary string   // the dfs binary
	Dir    string   // directory for the temporary data
	Only   []string // cases to run; empty means all
	Rounds int      // repetitions

	Against   string // another dfs binary; the cases "versions" and "lookup" run only with one
	Directory bool   // the target of dfs is a directory, and not the server

	Files   int // of the cases "changes", "lookup" and "memory"
	Changes int // of the case "changes"; between 1 and Files
	Uploads int // uploads after the first in the case "lookup"

	DatabaseUploads int // the same in the cases "chain" and "database"

	// The other cases back up a copy of the directory Tree, and DataMiB of data of which half compresses.
	Tree    string
	DataMiB int

	// The intervals of the backup in the cases "small" and "stream". A stream would fill the disk in a
	// few intervals of the default length.
	Interval, StreamInterval time.Duration

	Progress func(text string)
}

// BackupCases lists the values for Backup.Only.
var BackupCases = []string{
	"changes", "full", "small", "stream", "memory", "versions", "lookup", "throttled", "chain", "database",
}

// The units of a BackupResult.
const (
	UnitSeconds  = "s"
	UnitMiB      = "MiB"
	UnitResident = "MiB resident"
	UnitFileRate = "files/s"
	UnitDataRate = "MiB/s"
)

// BackupResult is a measurement and its baseline in the same round. That is the round with the median
// Ratio or, for UnitResident, the round and the node with the largest difference.
type BackupResult struct {
	Name      string  `json:"name"`
	Unit      string  `json:"unit"`
	Value     float64 `json:"value"`
	Baseline  string  `json:"baseline"`
	BaseValue float64 `json:"baseline_value"`
	// Ratio is Value divided by BaseValue, or the inverse for UnitSeconds: how many times as fast dfs is.
	Ratio float64 `json:"ratio"`
	Note  string  `json:"note,omitempty"`
}

// backupResults has the results of all rounds.
type backupResults []BackupResult

func (all *backupResults) add(r BackupResult) {
	r.Ratio = r.Value / r.BaseValue
	if r.Unit == UnitSeconds {
		r.Ratio = 1 / r.Ratio
	}
	*all = append(*all, r)
}

// summary returns one result for each name.
func (all backupResults) summary() (rows []BackupResult) {
	for _, first := range all {
		if slices.ContainsFunc(rows, func(r BackupResult) bool { return r.Name == first.Name }) {
			continue
		}
		rounds := slices.DeleteFunc(slices.Clone(all), func(r BackupResult) bool { return r.Name != first.Name })
		if first.Unit == UnitResident {
			rows = append(rows, slices.MaxFunc(rounds, func(a, b BackupResult) int {
				return cmp.Compare(a.Value-a.BaseValue, b.Value-b.BaseValue)
			}))
		} else {
			rows = append(rows, medianBy(rounds, func(r BackupResult) float64 { return r.Ratio }))
		}
	}
	return rows
}

// Run measures the selected cases. It sets the variables for AWS and restic in the environment of this
// process, from which the nodes and the commands inherit them.
func (b Backup) Run(ctx context.Context) ([]BackupResult, error) {
	for _, name := range b.Only {
		if !slices.Contains(BackupCases, name) {
			return nil, fmt.Errorf("unknown case %q; available: %s", name, strings.Join(BackupCases, ", "))
		}
	}
	var all backupResults
	for _, name := range BackupCases {
		if len(b.Only) > 0 && !slices.Contains(b.Only, name) {
			continue
		}
		if b.Against == "" && (name == "versions" || name == "lookup") {
			if len(b.Only) > 0 {
				return nil, fmt.Errorf("the case %q needs another binary to run against", name)
			}
			continue
		}
		sites := max(b.Rounds, 1)
		behindProxy := name == "throttled" || name == "chain" || name == "database"
		if b.Directory && behindProxy {
			if len(b.Only) > 0 {
				return nil, fmt.Errorf("the case %q needs the server as its target", name)
			}
			continue
		}
		if name == "changes" || name == "memory" || name == "lookup" || behindProxy { // their files take long to write
			sites = 1
		}
		for round := range sites {
			err := b.onSite(ctx, &all, func(s *backupSite) error {
				switch name {
				case "changes":
					return s.changes(ctx)
				case "full":
					return s.full(ctx, round)
				case "memory":
					return s.memory(ctx)
				case "versions":
					return s.withRival(ctx, func(rival *backupSite) error { return s.versions(ctx, round, rival) })
				case "lookup":
					return s.withRival(ctx, func(rival *backupSite) error { return s.lookup(ctx, rival) })
				case "throttled":
					return s.throttled(ctx)
				case "chain":
					return s.throttledChain(ctx)
				case "database":
					if b.Against == "" {
						return s.database(ctx, s)
					}
					return s.withRival(ctx, func(rival *backupSite) error { return s.database(ctx, rival) })
				case "small":
					return s.writers(ctx, round, smallWriter(b.Interval))
				}
				return s.writers(ctx, round, streamWriter(b.StreamInterval))
			})
			if err != nil {
				return nil, fmt.Errorf("%s: %w", name, err)
			}
		}
	}
	return all.summary(), nil
}

// A contender is a program's way to do a job. It returns how long that took.
type contender func() (time.Duration, error)

// race runs dfs and its baseline, which take turns in going first from round to round.
func (s *backupSite) race(round int, name, baseline string, ours, theirs contender) error {
	var took [2]time.Duration
	for k := range took {
		k = (k + round) % 2
		s.Progress(fmt.Sprintf("round %d: %s: %s", round+1, name, []string{"dfs", baseline}[k]))
		awaitIdle(s.pids)
		var err error
		if took[k], err = []contender{ours, theirs}[k](); err != nil {
			return err
		}
	}
	s.results.add(BackupResult{
		Name: name, Unit: UnitSeconds, Value: took[0].Seconds(), Baseline: baseline, BaseValue: took[1].Seconds(),
	})
	return nil
}

// changes measures how long it takes to ship a few changes among many files.
func (s *backupSite) changes(ctx context.Context) error {
	set := fileSet{s.Files, 256}
	s.Progress("writing " + set.String() + ", and backing them up")
	if err := set.write(ctx, s.cluster); err != nil {
		return err
	}
	if _, err := s.startBackup(ctx, onlyOnDemand); err != nil {
		return err
	}
	if _, _, err := s.resticBackup(ctx); err != nil {
		return err
	}
	data := make([]byte, set.size)
	var changed string
	for round := range max(s.Rounds, 1) {
		for k := range s.Changes {
			changed = set.path(s.cluster, (k*s.Files/s.Changes+round)%s.Files)
			rand.Read(data)
			if err := writeFile(changed, data); err != nil {
				return err
			}
		}
		name := fmt.Sprintf("ship %d changes among %d files", s.Changes, s.Files)
		err := s.race(round, name, "restic backup", func() (time.Duration, error) {
			return s.control(ctx, s.cluster, "sync")
		}, func() (time.Duration, error) {
			took, read, err := s.resticBackup(ctx)
			if err == nil && read != s.Changes {
				err = fmt.Errorf("restic has read %d files, not only the %d that have changed", read, s.Changes)
			}
			return took, err
		})
		if err != nil {
			return err
		}
	}
	to := filepath.Join(s.dir, "got")
	if _, err := s.get(ctx, strings.TrimPrefix(changed, inMount(s.cluster)), to); err != nil {
		return err
	}
	_, err := s.run(ctx, "cmp", changed, filepath.Join(to, filepath.Base(changed)))
	return err
}

// full measures a first backup, and both ways to restore it.
func (s *backupSite) full(ctx context.Context, round int) error {
	if err := s.fill(ctx); err != nil {
		return err
	}
	err := s.race(round, "first backup", "restic backup", func() (took time.Duration, err error) {
		var before []float64
		for _, pid := range s.pids {
			before = append(before, float64(residentOf(pid))/mib)
		}
		peaks, err := peakResident(s.pids, func() (err error) {
			took, err = s.startBackup(ctx, onlyOnDemand)
			return err
		})
		s.addResident("node in a first backup", peaks, "just before", before)
		return took, err
	}, func() (time.Duration, error) {
		took, _, err := s.resticBackup(ctx)
		return took, err
	})
	if err != nil {
		return err
	}
	ours, err1 := s.storedMiB(ctx, "dfs/")
	theirs, err2 := s.storedMiB(ctx, "restic/")
	if err := errors.Join(err1, err2); err != nil {
		return err
	}
	if !s.Directory {
		s.results.add(BackupResult{Name: "space", Unit: UnitMiB, Value: ours, Baseline: "restic", BaseValue: theirs})
	}

	err = s.race(round, "restore into a cluster", "restic restore", s.restoreAll(ctx),
		s.intoCluster(ctx, func(c *devcluster.Cluster) error { return s.resticRestore(ctx, inMount(c)) }))
	if err != nil {
		return err
	}
	return s.race(round, "get into a directory", "restic restore", s.getAll(ctx),
		s.intoDirectory(ctx, func(dir string) error { return s.resticRestore(ctx, dir) }))
}

// restoreAll returns a contender that runs dfs backup restore.
func (s *backupSite) restoreAll(ctx context.Context, flags ...string) contender {
	return s.intoCluster(ctx, func(c *devcluster.Cluster) error {
		_, err := s.control(ctx, c, append([]string{"restore", s.target, "--identity", s.identity}, flags...)...)
		return err
	})
}

// getAll returns a contender that runs dfs backup get.
func (s *backupSite) getAll(ctx context.Context, flags ...string) contender {
	return s.intoDirectory(ctx, func(dir string) error {
		_, err := s.get(ctx, "/tree", dir, flags...)
		return err
	})
}

// intoCluster returns a contender that restores into a new cluster.
func (s *backupSite) intoCluster(ctx context.Context, restore func(*devcluster.Cluster) error) contender {
	return func() (took time.Duration, err error) {
		err = onDeployed(ctx, s.Binary, s.dir, ScaleNodes, func(c *devcluster.Cluster) (err error) {
			took, err = s.timeRestore(ctx, inMount(c), func() error { return restore(c) })
			return err
		})
		return took, err
	}
}

// intoDirectory returns a contender that restores into a new directory on the local disk.
func (s *backupSite) intoDirectory(ctx context.Context, restore func(dir string) error) contender {
	return func() (time.Duration, error) {
		dir := filepath.Join(s.dir, "restored")
		took, err := s.timeRestore(ctx, dir, func() error { return restore(dir) })
		return took, errors.Join(err, os.RemoveAll(dir))
	}
}

// timeRestore returns the time until a restore into dir is on the disk, for which restic itself does
// not wait. It fails unless the result equals the original.
func (s *backupSite) timeRestore(ctx context.Context, dir string, restore func() error) (time.Duration, error) {
	unix.Sync()
	began := time.Now()
	if err := restore(); err != nil {
		return 0, err
	}
	unix.Sync()
	took := time.Since(began)
	_, err := s.run(ctx, "diff", "-rq", "--no-dereference", inMount(s.cluster, "tree"), filepath.Join(dir, "tree"))
	return took, err
}
