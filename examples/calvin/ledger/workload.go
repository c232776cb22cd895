package ledger

import (
	"cmp"
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"time"
)

// A Workload describes clients that each submit one random batch after another.
type Workload struct {
	Clients   int
	BatchSize int           // transactions in a batch
	Duration  time.Duration // after which a client submits no further batch
}

// A Record is what a client knows about one batch that it submitted.
type Record struct {
	Seed    uint64 // from which the batch was drawn
	Receipt Receipt
	Latency time.Duration
}

// Run runs the clients, which submit at least one batch each, and returns their records. It stops
// at the first error.
func (w Workload) Run(ctx context.Context, s Sequencer) ([]Record, error) {
	ctx, fail := context.WithCancelCause(ctx)
	defer fail(nil)
	end := time.Now().Add(w.Duration)
	records := make([][]Record, w.Clients)
	var clients sync.WaitGroup
	for i := range records {
		clients.Go(func() {
			for more := true; more; {
				seed := rand.Uint64()
				batch := randomBatch(seed, w.BatchSize)
				began := time.Now()
				receipt, err := s.Submit(ctx, batch)
				if err != nil {
					fail(err)
					return
				}
				latency := time.Since(began)
				records[i] = append(records[i], Record{seed, receipt, latency})
				more = began.Add(latency).Before(end)
			}
		})
	}
	clients.Wait()
	return slices.Concat(records...), context.Cause(ctx)
}

// hotAccounts is the number of accounts for which the transactions of a Workload contend.
const hotAccounts = 1000

// randomBatch returns n transactions that each write three accounts and read two. One of the five
// is hot.
func randomBatch(seed uint64, n int) Batch {
	const width, stripe = 5, (accounts - hotAccounts) / 5
	var source rand.PCG
	source.Seed(seed, 0)
	batch := make(Batch, n)
	keys := make([]Account, n*width)
	for i := range batch {
		k := keys[i*width : (i+1)*width]
		for j := range k {
			k[j] = Account(hotAccounts + source.Uint64()%stripe*width + uint64(i+j)%width) // all different
		}
		k[source.Uint64()%width] = Account(source.Uint64() % hotAccounts)
		batch[i] = Txn{Writes: k[:3], Reads: k[3:], Amount: uint16(source.Uint64() % overdraft)}
	}
	return batch
}

// RunSerially executes the recorded batches in the order of their positions, one transaction at a
// time and without locks, and returns the digest that every replica must have (LG3). It fails if a
// position is missing or repeated, or if a client was told another outcome. It sorts records.
func RunSerially(records []Record) (Digest, error) {
	slices.SortFunc(records, func(a, b Record) int { return cmp.Compare(a.Receipt.Position, b.Receipt.Position) })
	l := new(Ledger)
	for _, r := range records {
		l.state.Batches++
		if r.Receipt.Position != l.state.Batches {
			return Digest{}, fmt.Errorf("batch %d of the sequence has position %d", l.state.Batches, r.Receipt.Position)
		}
		for i, t := range randomBatch(r.Seed, len(r.Receipt.Committed)) {
			if t.run(&l.state.Balances) != r.Receipt.Committed[i] {
				return Digest{}, fmt.Errorf("transaction %d of batch %d differs from the serial run", i, l.state.Batches)
			}
		}
	}
	return l.Digest(), nil
}
