package datadir

import (
	"bytes"
	"errors"
	"os"
	"reflect"
	"slices"
	"testing"
	"time"

	"dfs/internal/host/smallfile"
	"dfs/internal/identity"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/tagged"
	"dfs/internal/linux/clock"
	"dfs/shards/group"
	"dfs/versionlog/record"
)

func sampleState() nodeState {
	return nodeState{
		Roster: rosterState{
			Issues: map[ids.NodeID]int64{2: 5}, Nodes: []identity.Peer{{Node: 2, Addr: "b:1", Leaving: true}},
			Moves: map[ids.NodeID]string{2: "c:1"},
		},
		Clock:            clock.State{Boot: "b", Last: 7, Doubtful: []clock.Period{{From: 1, Until: 2}}},
		GroupIncarnation: 3, Left: time.Unix(4, 5).UTC(), Forced: []ids.NodeID{6}, Recovering: []ids.NodeID{7},
		Missed: &clock.Period{}, // unknown bounds differ from no recovery
		Forked: true, Reassembly: &Reassembly{Former: Label{Cluster: "c", Node: 1}, GivenUp: []string{"root"}},
	}
}

func removeBoth(t *testing.T, path string) {
	t.Helper()
	must(t, errors.Join(os.Remove(path), os.Remove(path+spareSuffix)))
}

func expectState[T any](t *testing.T, f stateFile[T], want T) {
	t.Helper()
	got, err := f.read()
	if err != nil || !reflect.DeepEqual(got, want) {
		t.Fatalf("read %+v, %v; want %+v", got, err, want)
	}
}

// No damage to one copy changes the value. Damage to the last copy is an error, and never the zero value.
func TestStateDamage(t *testing.T) {
	for _, suffixes := range [][2]string{{"", spareSuffix}, {spareSuffix, ""}} {
		f := dirAt(t.TempDir()).nodeFile()
		victim := f.path + suffixes[0]
		must(t, f.update(func(s *nodeState) { *s = sampleState() }))
		intact := encodeState(sampleState())
		for at := range intact {
			flipped := slices.Clone(intact)
			flipped[at] ^= 1 << (at % 8)
			for _, text := range [][]byte{flipped, intact[:at]} {
				must(t, os.Remove(victim))
				expectState(t, f, sampleState())
				must(t, os.WriteFile(victim, text, 0o600))
				expectState(t, f, sampleState())
			}
		}
		must(t, os.Remove(f.path+suffixes[1]))
		if err := f.update(func(*nodeState) {}); !errors.Is(err, errs.Corrupt) || hint.Of(err) == "" {
			t.Errorf("an update without an intact copy: %v, hint %q", err, hint.Of(err))
		}
	}
}

// An update that stops at either file has no effect, and the next update succeeds in spite of a torn
// temporary file.
func TestStateCrash(t *testing.T) {
	for _, suffix := range []string{spareSuffix, ""} {
		f := dirAt(t.TempDir()).replicaFile()
		must(t, f.update(func(s *replicaState) { s.Epoch = 1 }))
		temporary := f.path + suffix + ".tmp"
		must(t, os.Mkdir(temporary, 0o700))
		if f.update(func(s *replicaState) { s.Epoch = 2 }) == nil {
			t.Fatal("the update has succeeded")
		}
		must(t, errors.Join(os.Remove(temporary), os.WriteFile(temporary, make([]byte, 999), 0o600)))
		expectState(t, f, replicaState{Epoch: 1})
		must(t, f.update(func(s *replicaState) { s.Rewind = 3 }))
		must(t, os.Remove(f.path))
		expectState(t, f, replicaState{Epoch: 1, Rewind: 3})
	}
}

// A start mends a damaged copy, so that the other copy may be damaged next.
func TestStateIsMendedAtStart(t *testing.T) {
	c := testConfig(t)
	d := mustOpen(t, c)
	must(t, errors.Join(d.SetRecovered(clock.Period{Until: 9}), d.Close()))
	for _, suffix := range []string{"", spareSuffix, ""} {
		must(t, errors.Join(flipFile(d.nodeFile().path+suffix), flipFile(d.replicaFile().path+suffix)))
		last := d.Incarnation
		d = mustOpen(t, c)
		if missed, _ := d.Recovered(); missed.Until != 9 || d.Incarnation <= last {
			t.Errorf("missed %v, incarnation %d after %d", missed, d.Incarnation, last)
		}
		must(t, d.Close())
	}
}

// A running node loses no update to a concurrent one or to the removal of both files. Once closed, it
// writes no more.
func TestStateOfRunningNode(t *testing.T) {
	d := mustOpen(t, testConfig(t))
	count := func() error { return d.nodeFile().update(func(s *nodeState) { s.GroupIncarnation++ }) }
	must(t, count())
	removeBoth(t, d.nodeFile().path)
	results := make(chan error)
	for range 8 {
		go func() { results <- count() }()
	}
	for range 8 {
		must(t, <-results)
	}
	must(t, d.Close())
	if count() == nil {
		t.Error("an update after Close has succeeded")
	}
	expectState(t, dirAt(d.Path).nodeFile(), nodeState{GroupIncarnation: 9})
}

// The file of another version is not damaged, so the spare must not replace it.
func TestStateOfAnotherVersion(t *testing.T) {
	f := dirAt(t.TempDir()).replicaFile()
	must(t, f.update(func(*replicaState) {}))
	for _, text := range [][]byte{smallfile.WithChecksum([]byte("format 1\n\xa0")), encodeState(map[int]int{99: 1})} {
		must(t, os.WriteFile(f.path, text, 0o600))
		if _, err := f.read(); !errors.Is(err, errs.NotSupported) {
			t.Errorf("%q: %v", text, err)
		}
	}
}

func damageBoth(t *testing.T, path string) {
	t.Helper()
	must(t, errors.Join(flipFile(path), flipFile(path+spareSuffix)))
}

// A damaged state does not keep a disk from taking its group. The damage stays known until Adopt.
func TestRetireCopyWithoutIntactState(t *testing.T) {
	g := openShelf(t).GroupDir(1)
	damageBoth(t, g.replicaFile().path)
	must(t, retireCopy(g.Path))
	if s, err := g.State(); err != nil || s.Epoch != 0 || s.Damage == nil {
		t.Errorf("the state is %+v, %v", s, err)
	}
	formGroup(t, g)
	expectState(t, g.replicaFile(), replicaState{Epoch: 1})
}

// A copy can be retired on a full disk, but not at the price of a rewind.
func TestRetireCopyOnFullDisk(t *testing.T) {
	rewinding := replicaState{Epoch: 2, Rewind: 2}
	for before, want := range map[replicaState]replicaState{{Epoch: 2}: {}, rewinding: rewinding} {
		d := dirAt(t.TempDir())
		f := d.replicaFile()
		must(t, f.update(func(s *replicaState) { *s = before }))
		must(t, os.Symlink("/dev/full", f.path+spareSuffix+".tmp"))
		if err := retireCopy(d.Path); (err == nil) != (want.Epoch == 0) {
			t.Errorf("retiring %+v: %v", before, err)
		}
		expectState(t, f, want)
	}
}

// A node starts without the state of its root replica, but not without its own state.
func TestOpenWithoutIntactState(t *testing.T) {
	c := testConfig(t)
	d := mustOpen(t, c)
	must(t, d.Close())
	damageBoth(t, d.replicaFile().path)
	must(t, mustOpen(t, c).Close())
	damageBoth(t, d.nodeFile().path)
	if _, err := Open(c); !errors.Is(err, errs.Corrupt) || hint.Of(err) == "" {
		t.Errorf("%v, hint %q", err, hint.Of(err))
	}
}

// G22: a recovery from disks does not give up a replica that only another binary can read.
func TestSurveyOfLaterRelease(t *testing.T) {
	s := openShelf(t)
	header := record.Header{Kind: record.Op, Version: 1, Timestamp: 1}
	writeLog(t, &s.GroupDir(1).Dir, record.Build(make([]byte, record.Size(1, 0)), header, []byte{1}))
	if survey, err := s.dir.Survey(); errs.KindOf(err) != errs.NotSupported {
		t.Fatalf("the survey is %+v, %v", survey, err)
	}
}

// A recovery from disks uses the log of a replica whose state is damaged.
func TestSurveyWithoutIntactState(t *testing.T) {
	s := openShelf(t)
	g := s.GroupDir(1)
	header := record.Header{Kind: record.Op, Version: 1, Timestamp: 1}
	op := group.Fence{Origin: 1, Mount: 1}.Encode()
	writeLog(t, &g.Dir, record.Build(make([]byte, record.Size(len(op), 0)), header, op))
	damageBoth(t, g.replicaFile().path)
	survey, err := s.dir.Survey()
	if c := survey.Copies[1]; err != nil || c.Last != 1 || !c.StateDamaged {
		t.Fatalf("the survey is %+v, %v", survey, err)
	}
	must(t, s.FinishReassembly([]ids.Group{1}))
	expectState(t, g.replicaFile(), replicaState{})
}

func FuzzState(f *testing.F) {
	f.Add(tagged.Marshal(sampleState()))
	f.Add(tagged.Marshal(replicaState{1, 2, 3, 4}))
	f.Fuzz(func(t *testing.T, body []byte) {
		for _, file := range [][]byte{body, smallfile.WithChecksum(append(formatLine(), body...))} {
			checkRoundTrip[nodeState](t, file)
			checkRoundTrip[replicaState](t, file)
		}
	})
}

func checkRoundTrip[T any](t *testing.T, file []byte) {
	value, err := decodeState[T]("file", file)
	if err == nil && !bytes.Equal(encodeState(value), file) {
		t.Errorf("%q decodes to %+v, which has another encoding", file, value)
	}
}
