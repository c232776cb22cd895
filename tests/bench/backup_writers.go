package bench

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"dfs/internal/leaf/tasks"
)

const (
	// writerTime bounds those measurements of a writer that need not last for an interval.
	writerTime = 15 * time.Second
	// streamFileMiB is how much a stream writes between two syncs.
	streamFileMiB = 16
)

// A backupWriter writes and syncs one file after another.
type backupWriter struct {
	name, unit string
	interval   time.Duration // of the backup
	data       []byte        // of each file
	perFile    float64       // what a file counts towards the rate

	dir   string
	files int // so far
}

func smallWriter(interval time.Duration) *backupWriter {
	return &backupWriter{name: "small files", unit: UnitFileRate, interval: interval, data: mixedData(page), perFile: 1}
}

func streamWriter(interval time.Duration) *backupWriter {
	return &backupWriter{
		name: "stream", unit: UnitDataRate, interval: interval, data: mixedData(streamFileMiB * mib), perFile: streamFileMiB,
	}
}

// mixedData returns bytes of which half compress.
func mixedData(size int) []byte {
	p, source := make([]byte, size), newDataSource()
	source.fill(p[:size/2], false)
	source.fill(p[size/2:], true)
	return p
}

func (w *backupWriter) writeFile() error {
	dir := filepath.Join(w.dir, fmt.Sprint("dir", w.files/setFanOut))
	if w.files%setFanOut == 0 {
		if err := os.Mkdir(dir, 0o755); err != nil {
			return err
		}
	}
	f, err := os.Create(filepath.Join(dir, fmt.Sprint("file", w.files)))
	if err != nil {
		return err
	}
	w.files++
	_, err = f.Write(w.data)
	return errors.Join(err, f.Sync(), f.Close())
}

// A writerPeriod is a writer's rate for some time, and the peak memory of each node in MiB.
type writerPeriod struct {
	rate     float64
	resident []float64
}

// measureWriter writes at least one file, and goes on for the time d or until stop is closed.
func (s *backupSite) measureWriter(
	ctx context.Context, w *backupWriter, d time.Duration, stop <-chan struct{},
) (p writerPeriod, err error) {
	p.resident, err = peakResident(s.pids, func() error {
		for began, before := time.Now(), w.files; ; {
			if err := errors.Join(ctx.Err(), w.writeFile()); err != nil {
				return err
			}
			if took := time.Since(began); took >= d || tasks.Closed(stop) {
				p.rate = float64(w.files-before) * w.perFile / took.Seconds()
				return nil
			}
		}
	})
	return p, err
}

// writers measures a writer on a client without a backup, during the first full backup, during the
// rounds after that, and without a backup again.
func (s *backupSite) writers(ctx context.Context, round int, w *backupWriter) error {
	if err := errors.Join(s.cluster.DeployClient(ctx), s.fill(ctx)); err != nil {
		return err
	}
	w.dir = s.cluster.Clients[0].Config.Mount
	brief := min(w.interval, writerTime)
	begin := func(period string) {
		s.Progress(fmt.Sprintf("round %d: %s: %s", round+1, w.name, period))
		awaitIdle(s.pids)
	}

	begin("no backup")
	before, err := s.measureWriter(ctx, w, brief, nil)
	if err != nil {
		return err
	}

	begin("full backup")
	var backupErr error
	complete := make(chan struct{})
	go func() {
		defer close(complete)
		_, backupErr = s.startBackup(ctx, w.interval)
	}()
	full, err := s.measureWriter(ctx, w, brief, complete)
	<-complete
	if err := errors.Join(err, backupErr); err != nil {
		return err
	}

	begin("continuous backup")
	steady, behind, err := s.measureSteady(ctx, w)
	if err == nil {
		_, err = s.control(ctx, s.cluster, "stop")
	}
	if err != nil {
		return err
	}

	begin("no backup")
	after, err := s.measureWriter(ctx, w, brief, nil)
	add := func(period string, p writerPeriod, note string) {
		s.results.add(BackupResult{
			Name: w.name + ", " + period, Unit: w.unit, Value: p.rate,
			Baseline: "no backup", BaseValue: (before.rate + after.rate) / 2, Note: note,
		})
		// A node returns freed memory slowly, so the period after the backup is no baseline for that.
		s.addResident("node with "+w.name+", "+period, p.resident, "no backup", before.resident)
	}
	add("full backup", full, "")
	add("continuous backup", steady, fmt.Sprintf("interval %v, %s behind", w.interval, FormatDuration(behind)))
	return err
}

// measureSteady measures for one interval, in which the backup uploads what was written in the interval
// before. It also returns the age of the backup at the end, which is below an interval if that keeps up.
func (s *backupSite) measureSteady(
	ctx context.Context, w *backupWriter,
) (p writerPeriod, behind time.Duration, err error) {
	if _, err := s.control(ctx, s.cluster, "sync"); err != nil { // the next round is due an interval later
		return p, 0, err
	}
	if _, err := s.measureWriter(ctx, w, w.interval*9/10, nil); err != nil {
		return p, 0, err
	}
	if p, err = s.measureWriter(ctx, w, w.interval, nil); err != nil {
		return p, 0, err
	}
	st, err := s.cluster.Nodes[0].Status(ctx)
	if err != nil {
		return p, 0, err
	}
	if st.Backup.Error != "" {
		return p, 0, fmt.Errorf("the backup fails: %s", st.Backup.Error)
	}
	return p, st.Backup.Age, nil
}
