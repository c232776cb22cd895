package ledger

import (
	"bytes"
	"context"
	"math/rand/v2"
	"reflect"
	"slices"
	"sync"
	"testing"

	"dfs/tests/testenv"
)

// contended returns n transactions on the given number of accounts, at least 4.
func contended(rng *rand.Rand, n, among int) Batch {
	batch := make(Batch, n)
	for i := range batch {
		var keys []Account
		for want := 1 + rng.IntN(4); len(keys) < want; {
			if a := Account(rng.IntN(among)); !slices.Contains(keys, a) {
				keys = append(keys, a)
			}
		}
		writes := 1 + rng.IntN(len(keys))
		batch[i] = Txn{Writes: keys[:writes], Reads: keys[writes:], Amount: uint16(rng.IntN(overdraft))}
	}
	return batch
}

// LG1: each transaction runs once, and sees exactly the earlier writes to its accounts.
func TestConflictsFollowTheOrder(t *testing.T) {
	rng, s := testenv.Rand(t), new(scheduler)
	for _, among := range []int{4, 50, 1000, 10000} {
		batch := contended(rng, 2000, among)
		observe := func(run func(execute func(int))) [][]int {
			writes, seen := make([]int, among), make([][]int, len(batch))
			run(func(i int) {
				for _, a := range slices.Concat(batch[i].Reads, batch[i].Writes) {
					seen[i] = append(seen[i], writes[a])
				}
				for _, a := range batch[i].Writes {
					writes[a]++
				}
			})
			return seen
		}
		got := observe(func(execute func(int)) { s.run(batch, 4, execute) })
		want := observe(func(execute func(int)) {
			for i := range batch {
				execute(i)
			}
		})
		if !reflect.DeepEqual(got, want) {
			t.Errorf("%d accounts: the transactions saw other writes than in a serial run", among)
		}
		if len(s.queues) > 0 || slices.ContainsFunc(s.locks[:], func(l lock) bool { return l.holders != 0 }) {
			t.Errorf("%d accounts: locks remain after the batch", among)
		}
	}
}

// LG2: transactions that share only a read meet while they run. Otherwise the test times out.
func TestWorkersRunInParallel(t *testing.T) {
	const workers = 3
	batch := make(Batch, workers*minShare)
	for i := range batch {
		batch[i] = Txn{Reads: []Account{0}, Writes: []Account{Account(1 + i)}}
	}
	var meeting sync.WaitGroup
	meeting.Add(workers)
	new(scheduler).run(batch, workers, func(i int) {
		if i%minShare == 0 {
			meeting.Done()
			meeting.Wait()
		}
	})
}

// LG4
func TestInvalidBatchChangesNothing(t *testing.T) {
	valid := Txn{Writes: []Account{1, 2}, Amount: 5}
	wide := Txn{Writes: make([]Account, maxAccounts+1)}
	for i := range wide.Writes {
		wide.Writes[i] = Account(i)
	}
	l := new(Ledger)
	for _, invalid := range []Txn{{}, wide, {Writes: []Account{1, 1}}, {Writes: []Account{1}, Reads: []Account{1}}} {
		if _, err := l.Execute(Batch{valid, invalid}); err == nil || l.state != (state{}) {
			t.Errorf("%v: Execute returned %v, and has counted %d batches", invalid, err, l.state.Batches)
		}
	}
}

// single is a Sequencer with one replica.
type single struct {
	mu     sync.Mutex
	ledger Ledger
}

func (s *single) Submit(_ context.Context, batch Batch) (Receipt, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.ledger.Execute(batch)
}

func (s *single) Digest(context.Context) (Digest, error) { return s.ledger.Digest(), nil }

// LG3: the serial run agrees with the ledger and its snapshot, and detects each kind of fault.
func TestSerialRun(t *testing.T) {
	s := new(single)
	records, err := Workload{Clients: 8, BatchSize: 5000}.Run(t.Context(), s)
	if err != nil {
		t.Fatal(err)
	}
	var snapshot bytes.Buffer
	restored := new(Ledger)
	if err := s.ledger.Snapshot(&snapshot); err != nil {
		t.Fatal(err)
	}
	if err := restored.Restore(&snapshot); err != nil {
		t.Fatal(err)
	}
	want, err := RunSerially(records)
	if err != nil || want != s.ledger.Digest() || want != restored.Digest() {
		t.Fatalf("the serial run differs: %v", err)
	}
	for name, damage := range map[string]func([]Record) []Record{
		"first lost": func(r []Record) []Record { return r[1:] },
		"last lost":  func(r []Record) []Record { return r[:7] },
		"repeated":   func(r []Record) []Record { return append(r, r[3]) },
		"reordered": func(r []Record) []Record {
			r[2].Receipt.Position, r[3].Receipt.Position = 4, 3
			return r
		},
	} {
		if got, err := RunSerially(damage(slices.Clone(records))); err == nil && got == want {
			t.Errorf("%s: the serial run noticed nothing", name)
		}
	}
}

func FuzzBatch(f *testing.F) {
	seed, _ := randomBatch(1, 3).MarshalBinary()
	f.Add(seed)
	l := new(Ledger)
	f.Fuzz(func(t *testing.T, data []byte) {
		var batch Batch
		if batch.UnmarshalBinary(data) != nil {
			return
		}
		if _, err := l.Execute(batch); err != nil {
			return
		}
		if again, err := batch.MarshalBinary(); err != nil || !bytes.Equal(again, data) {
			t.Errorf("%x was encoded again as %x, %v", data, again, err)
		}
	})
}

func FuzzReceipt(f *testing.F) {
	seed, _ := Receipt{Position: 7, Committed: []bool{true, false}}.MarshalBinary()
	f.Add(seed)
	f.Fuzz(func(t *testing.T, data []byte) {
		var r, again Receipt
		if r.UnmarshalBinary(data) != nil {
			return
		}
		data, _ = r.MarshalBinary()
		if err := again.UnmarshalBinary(data); err != nil || !reflect.DeepEqual(r, again) {
			t.Errorf("%v was decoded again as %v, %v", r, again, err)
		}
	})
}
