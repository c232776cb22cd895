package ledger

import (
	"context"

	"dfs/replicated"
)

var (
	ledgers = replicated.NewType[Ledger]("ledger")

	// The workers of Execute finish in any order, but its effect is deterministic, as an update's must be.
	execute = replicated.NewUpdate(ledgers, "execute", func(l *Ledger, _ replicated.Stamp, b Batch) (Receipt, error) {
		return l.Execute(b)
	})

	digest = replicated.NewQuery(ledgers, "digest", func(l *Ledger, _ struct{}) (Digest, error) {
		return l.Digest(), nil
	})
)

// Replicated is a Sequencer whose order is that of a replicated object. That order is already total,
// so it needs none of the timed epochs of the paper.
type Replicated struct{ object *replicated.Object[Ledger] }

// Open starts a replica of the ledger with a name, and waits until it has caught up with the others.
// It fails like replicated.Open.
func Open(ctx context.Context, node *replicated.Node, name string) (*Replicated, error) {
	object, err := replicated.Open(ctx, node, ledgers, name, replicated.Options{Replicas: replicated.AllHosts})
	if err != nil {
		return nil, err
	}
	return &Replicated{object}, nil
}

// Submit implements Sequencer.
func (r *Replicated) Submit(ctx context.Context, batch Batch) (Receipt, error) {
	sent, err := execute.Send(ctx, r.object.Shard(0), batch)
	if err != nil {
		return Receipt{}, err
	}
	if err := sent.Durable(ctx); err != nil {
		return Receipt{}, err
	}
	return sent.Reply(ctx)
}

// Digest implements Sequencer.
func (r *Replicated) Digest(ctx context.Context) (Digest, error) {
	return digest.Call(ctx, r.object.Shard(0), struct{}{})
}

// Close stops the replica.
func (r *Replicated) Close() { r.object.Close() }
