package fsstore

import (
	"errors"
	"io"
	"io/fs"
	"math"
	"os"
	"path/filepath"
	"strconv"
	"strings"

	"dfs/internal/api/control"
	"dfs/internal/fs/losses"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/linux/clock"
	"dfs/internal/linux/sched"
)

// JournalName is the file of package losses in the data directory.
const JournalName = "unconfirmed"

// OpenJournal opens or creates the journal in a data directory, for Config.Journal. A mount must not start without
// it, because the next mount could not tell programs of the calls that this one has lost.
func OpenJournal(dir string) (*os.File, error) {
	path := filepath.Join(dir, JournalName)
	f, err := os.OpenFile(path, os.O_RDWR, 0)
	if errors.Is(err, fs.ErrNotExist) {
		f, err = createJournal(path)
	}
	if err != nil {
		err = errs.Wrap(errs.IO, err, "cannot open the record of the mount's unconfirmed changes")
		return nil, hint.Add(err, "no data is affected; check that %s is writable, and that its disk is not full", dir)
	}
	return f, nil
}

func createJournal(path string) (*os.File, error) {
	f, err := os.OpenFile(path, os.O_RDWR|os.O_CREATE, 0o600)
	if err == nil {
		_, _ = f.Write(losses.EmptyJournal()) // on a full disk, the empty file counts as a loss
	}
	return f, err
}

// openLosses continues the Ledger of the previous Store.
func (s *Store) openLosses() {
	cfg := s.machineLosses()
	cfg.Checkpoint = s.outbox.Checkpoint
	cfg.Time = s.Time
	cfg.Logger = s.cfg.Logger
	cfg.Scheduler = s.cfg.Scheduler
	s.losses = losses.New(cfg)
}

// machineLosses returns the part of the Ledger's configuration that describes this machine.
func (s *Store) machineLosses() losses.Config {
	if s.cfg.Losses != nil {
		return *s.cfg.Losses
	}
	pidNamespace, _ := os.Readlink("/proc/self/ns/pid") // without /proc, the mount cannot see any caller either
	cfg := losses.Config{
		Boot: clock.Machine(nil).Boot, PIDNamespace: pidNamespace, LastProcess: lastProcess, SinceBoot: sched.SinceBoot,
	}
	if f := s.cfg.Journal; f != nil {
		cfg.File = f
		cfg.Saved, _ = io.ReadAll(io.NewSectionReader(f, 0, math.MaxInt64)) // a part of a journal counts as damaged
	}
	return cfg
}

// lastProcess returns the ID of the newest process or thread in this PID namespace, or 0 if /proc is not mounted. See
// proc_loadavg(5).
func lastProcess() uint32 {
	text, _ := os.ReadFile("/proc/loadavg")
	line := strings.TrimSpace(string(text))
	id, _ := strconv.ParseUint(line[strings.LastIndexByte(line, ' ')+1:], 10, 32)
	return uint32(id)
}

// Losses implements vfs.Store.
func (s *Store) Losses() *losses.Ledger { return s.losses }

// LossStats describes the losses of the mount point.
func (s *Store) LossStats() control.Losses { return control.Losses(s.losses.Summary()) }
