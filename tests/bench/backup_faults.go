package bench

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"time"

	"dfs/tests/s3proxy"
)

const (
	// throttledShare is the share of the requests that a throttling proxy refuses.
	throttledShare = 0.05
	// The case "database" changes so many pages of a file of so many pages before each upload.
	changedPages, databasePages = 30, 48 * mib / page
	// databaseDelay is what each request takes in that case.
	databaseDelay = 20 * time.Millisecond
)

// throttled measures get and restore of a full backup, which has few and large objects.
func (s *backupSite) throttled(ctx context.Context) error {
	if err := s.fill(ctx); err != nil {
		return err
	}
	if _, err := s.startBackup(ctx, onlyOnDemand); err != nil {
		return err
	}
	if _, err := s.control(ctx, s.cluster, "stop"); err != nil {
		return err
	}
	return s.raceThrottled(ctx, "a full backup")
}

// throttledChain is throttled for the backup of the case "database", which has many small objects.
func (s *backupSite) throttledChain(ctx context.Context) error {
	if err := s.ageDatabase(ctx); err != nil {
		return err
	}
	return s.raceThrottled(ctx, fmt.Sprint(s.DatabaseUploads, " uploads"))
}

// raceThrottled compares get and restore behind a proxy that throttles with the same behind a proxy that does not.
func (s *backupSite) raceThrottled(ctx context.Context, what string) error {
	proxy := s3proxy.Start(s.server.Endpoint, 1)
	defer proxy.Close()
	endpoint := "--endpoint=" + proxy.Endpoint
	jobs := []struct {
		name string
		run  contender
	}{{"get", s.getAll(ctx, endpoint)}, {"restore", s.restoreAll(ctx, endpoint)}}
	for round := range max(s.Rounds, 1) {
		for _, job := range jobs {
			var counts [2]s3proxy.Counts
			with := func(share float64, counts *s3proxy.Counts) contender {
				return func() (time.Duration, error) {
					proxy.Set(s3proxy.Faults{Throttle: share})
					defer func() { *counts = proxy.TakeCounts() }()
					return job.run()
				}
			}
			name := fmt.Sprintf("%s %s, %g%% throttled", job.name, what, 100*throttledShare)
			if err := s.race(round, name, "not throttled", with(throttledShare, &counts[0]), with(0, &counts[1])); err != nil {
				return err
			}
			(*s.results)[len(*s.results)-1].Note = fmt.Sprintf("%d of %d requests", counts[0].Faults, counts[0].Requests)
		}
	}
	return nil
}

// database measures the copy of a database out of a mounted backup. It compares the bytes with those of get, and the time
// with that of another binary, unless rival is s. Both binaries read the backup that the rival has written.
func (s *backupSite) database(ctx context.Context, rival *backupSite) error {
	if err := rival.ageDatabase(ctx); err != nil {
		return err
	}
	proxy := s3proxy.Start(s.server.Endpoint, 1)
	defer proxy.Close()
	proxy.Set(s3proxy.Faults{Delay: databaseDelay})
	endpoint := "--endpoint=" + proxy.Endpoint
	reader := *s
	reader.target = rival.target
	got := filepath.Join(s.dir, "got")
	if _, err := reader.get(ctx, "/tree/db", got, endpoint); err != nil {
		return err
	}
	least := proxy.TakeCounts()

	mounted := filepath.Join(s.dir, "mounted")
	if err := os.Mkdir(mounted, 0o755); err != nil {
		return err
	}
	name := fmt.Sprintf("copy a database of %d uploads", s.DatabaseUploads)
	withMount := map[*backupSite]time.Duration{}
	copyOut := func(site *backupSite) contender {
		return func() (time.Duration, error) {
			var t timing
			copied := filepath.Join(s.dir, "copied")
			began := time.Now()
			_, err := site.runReader(ctx, func() (err error) {
				t, err = s.run(ctx, "cp", filepath.Join(mounted, "tree", "db"), copied)
				withMount[site] = time.Since(began)
				return err
			}, "mount", site.target, mounted, endpoint)
			counts := proxy.TakeCounts()
			if err != nil {
				return 0, err
			}
			if site == &reader {
				s.results.add(BackupResult{
					Name: name + ", downloaded", Unit: UnitMiB, Value: float64(counts.Downloaded) / mib,
					Baseline: "get", BaseValue: float64(least.Downloaded) / mib,
				})
			}
			_, err = s.run(ctx, "cmp", inMount(rival.cluster, "tree", "db"), copied)
			return t.elapsed, errors.Join(err, os.Remove(copied))
		}
	}
	if rival == s {
		_, err := copyOut(&reader)()
		return err
	}
	baseline := filepath.Base(rival.Binary)
	for round := range max(s.Rounds, 1) {
		if err := s.race(round, name, baseline, copyOut(&reader), copyOut(rival)); err != nil {
			return err
		}
		s.results.add(BackupResult{
			Name: name + ", with mounting", Unit: UnitSeconds, Value: withMount[&reader].Seconds(),
			Baseline: baseline, BaseValue: withMount[rival].Seconds(),
		})
	}
	return nil
}

// ageDatabase writes the file tree/db, and changes random pages of it before each of Backup.DatabaseUploads.
func (s *backupSite) ageDatabase(ctx context.Context) (err error) {
	s.Progress(fmt.Sprintf("changing a database, and backing it up %d times", s.DatabaseUploads))
	name := inMount(s.cluster, "tree", "db")
	if err := os.Mkdir(filepath.Dir(name), 0o755); err != nil {
		return err
	}
	if err := writeFile(name, randomBytes(databasePages*page)); err != nil {
		return err
	}
	if _, err := s.startBackup(ctx, onlyOnDemand); err != nil {
		return err
	}
	db, err := os.OpenFile(name, os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, db.Close()) }()
	rng := rand.New(rand.NewPCG(1, 0))
	source := newDataSource()
	data := make([]byte, page)
	for range s.DatabaseUploads {
		for range changedPages {
			source.fill(data, false)
			if _, err := db.WriteAt(data, rng.Int64N(databasePages)*page); err != nil {
				return err
			}
		}
		if err := db.Sync(); err != nil {
			return err
		}
		if _, err := s.control(ctx, s.cluster, "sync"); err != nil {
			return err
		}
	}
	_, err = s.control(ctx, s.cluster, "stop")
	return err
}
