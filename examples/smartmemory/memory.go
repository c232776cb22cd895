package main

import (
	"context"
	"slices"

	"dfs/replicated"
)

// A Store is one shard of the smart memory. It holds the sensors whose names hash to it.
type Store struct{ Sensors map[string]Sensor }

// Init implements replicated.Initializer.
func (s *Store) Init() { s.Sensors = map[string]Sensor{} }

// A Sensor is what the store remembers of one stream.
type Sensor struct {
	Model  Model
	Latest Reading
	Kept   []Reading // those that were not ordinary
}

var (
	stores = replicated.NewType[Store]("store")

	observe = replicated.NewUpdate(stores, "observe", func(s *Store, _ replicated.Stamp, r Reading) (Verdict, error) {
		sensor := s.Sensors[r.Sensor]
		verdict := sensor.Model.observe(r.Value)
		sensor.Latest = r
		if verdict != Ordinary {
			sensor.Kept = append(sensor.Kept, r)
		}
		s.Sensors[r.Sensor] = sensor
		return verdict, nil
	})

	list = replicated.NewQuery(stores, "list", func(s *Store, _ struct{}) (map[string]Sensor, error) {
		return s.Sensors, nil
	})
)

// A Board lists the readings that have raised an alert.
type Board struct{ Alerts []Reading }

var (
	boards = replicated.NewType[Board]("board")

	// post replies whether the alert is new.
	post = replicated.NewUpdate(boards, "post", func(b *Board, _ replicated.Stamp, r Reading) (bool, error) {
		if slices.Contains(b.Alerts, r) {
			return false, nil
		}
		b.Alerts = append(b.Alerts, r)
		return true, nil
	})
)

// An operator receives the news of one host.
type operator struct {
	onView  func(replicated.View)
	onAlert func(Reading)
}

// host makes a node a host of the store and the board, until the node is closed.
//
// Every replica of a shard posts its alerts, and the board drops the duplicates. If only the shard's
// leader posted them, an alert would be lost whenever the leader failed first.
func host(ctx context.Context, node *replicated.Node, op operator) (*replicated.Object[Store], error) {
	announce := post.Trigger(func(_ replicated.Delivery, r Reading, isNew bool) {
		if isNew && op.onAlert != nil {
			op.onAlert(r)
		}
	})
	board, err := replicated.Open(ctx, node, boards, "alerts", replicated.Options{
		Volatile: true, Replicas: replicated.AllHosts, Triggers: []replicated.Trigger{announce},
	})
	if err != nil {
		return nil, err
	}
	raise := observe.Trigger(func(_ replicated.Delivery, r Reading, verdict Verdict) {
		if verdict == Alarming {
			_, _ = post.Send(ctx, board.Shard(0), r) // if this node is stopping, the other replica posts it
		}
	})
	return replicated.Open(ctx, node, stores, "sensors", replicated.Options{
		Shards: 4, Replicas: 2, OnView: op.onView, Triggers: []replicated.Trigger{raise},
	})
}
