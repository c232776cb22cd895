package fsstore

import (
	"errors"
	"io"
	"io/fs"
	"os"
	"path/filepath"

	"dfs/internal/api/control"
	"dfs/internal/fs/losses"
	"dfs/internal/linux/clock"
	"dfs/internal/linux/sched"
)

// JournalName is the file of package losses in the data directory.
const JournalName = "unconfirmed"

// openLosses continues the Ledger of the previous Store.
func (s *Store) openLosses() {
	pidNamespace, _ := os.Readlink("/proc/self/ns/pid") // without /proc, the mount cannot see any caller either
	cfg := losses.Config{
		Boot: clock.Machine(nil).Boot, PIDNamespace: pidNamespace,
		Checkpoint: s.leases.Checkpoint, SinceBoot: sched.SinceBoot, Time: s.Time, Logger: s.cfg.Logger,
	}
	if s.cfg.Dir != "" {
		var err error
		s.journal, cfg.Saved, err = openJournal(filepath.Join(s.cfg.Dir, JournalName))
		if err == nil {
			cfg.File = s.journal
		} else if s.cfg.Logger != nil { // a full disk must not keep the node from starting
			s.cfg.Logger.Warn("cannot record the unconfirmed changes of the mount", "err", err)
		}
	}
	s.losses = losses.New(cfg)
}

// openJournal opens or creates a file, and returns its contents as losses.Config.Saved, even after an error.
func openJournal(path string) (_ *os.File, saved []byte, _ error) {
	f, err := os.OpenFile(path, os.O_RDWR, 0)
	if errors.Is(err, fs.ErrNotExist) {
		f, err = os.OpenFile(path, os.O_RDWR|os.O_CREATE, 0o600)
		return f, nil, err
	}
	if err != nil {
		return nil, []byte{}, err
	}
	saved, _ = io.ReadAll(f) // a part of a journal counts as damaged
	return f, saved, nil
}

// Losses implements vfs.Store.
func (s *Store) Losses() *losses.Ledger { return s.losses }

// LossStats describes the losses of the mount point.
func (s *Store) LossStats() control.Losses { return control.Losses(s.losses.Summary()) }
