package transfertest

import (
	"math/rand/v2"

	"dfs/internal/index"
	"dfs/internal/leaf/ids"
	"dfs/nvm"
	"dfs/nvm/nvmtest"
)

// Staging implements transfer.Staging. The zero value is empty.
type Staging struct {
	Log    *nvmtest.CrashableDir // nil if the staging is empty
	Index  *index.Mem            // nil between two attempts
	OnOpen func() error          // runs at the start of Open, which returns its error; may be nil
	Source ids.NodeID            // of the last Open
}

// Open implements transfer.Staging.
func (s *Staging) Open(source ids.NodeID) (nvm.Dir, index.KV, error) {
	if s.OnOpen != nil {
		if err := s.OnOpen(); err != nil {
			return nil, nil, err
		}
	}
	if s.Log == nil {
		s.Log = nvmtest.NewCrashableDir()
	}
	s.Index = index.NewMem()
	s.Source = source
	return s.Log, s.Index, nil
}

// Suspend implements transfer.Staging.
func (s *Staging) Suspend() (source ids.NodeID, bytes int64) {
	s.Index = nil
	if s.Log == nil {
		return 0, 0
	}
	files, _ := s.Log.List()
	for _, f := range files {
		bytes += f.Size
	}
	return s.Source, bytes
}

// Discard implements transfer.Staging.
func (s *Staging) Discard() {
	s.Log = nil
	s.Index = nil
}

// Crash simulates a power failure. rng is as for nvmtest.CrashableDir.Crash.
func (s *Staging) Crash(rng *rand.Rand) {
	if s.Log != nil {
		s.Log = s.Log.Crash(rng)
	}
}

// Install returns a complete transfer as it would be after a power failure, and empties the staging.
func (s *Staging) Install(rng *rand.Rand) (*nvmtest.CrashableDir, *index.Mem) {
	defer s.Discard()
	return s.Log.Crash(rng), s.Index.Crash()
}
