package replicated_test

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"path/filepath"

	"dfs/replicated"
	"dfs/replicated/replicatedtest"
)

// A Stock counts the items in a warehouse.
type Stock struct{ Items map[string]int }

func (s *Stock) Init() { s.Items = map[string]int{} }

// A Change adds items to the stock, or removes them if By is negative.
type Change struct {
	Item string
	By   int
}

var errSoldOut = errors.New("sold out")

var (
	stocks = replicated.NewType[Stock]("stock")

	adjust = replicated.NewUpdate(stocks, "adjust", func(s *Stock, _ replicated.Stamp, c Change) (int, error) {
		if s.Items[c.Item]+c.By < 0 {
			return 0, errSoldOut
		}
		s.Items[c.Item] += c.By
		return s.Items[c.Item], nil
	})

	inventory = replicated.NewQuery(stocks, "inventory", func(s *Stock, _ struct{}) (map[string]int, error) {
		return s.Items, nil
	})
)

// orExit keeps the examples short. A real program handles its errors.
func orExit[V any](v V, err error) V {
	if err != nil {
		log.Fatal(err)
	}
	return v
}

// startNode starts a node in a temporary directory.
func startNode(ctx context.Context) (node *replicated.Node, stop func()) {
	dir := orExit(os.MkdirTemp("", "example"))
	node = orExit(replicated.Start(ctx, replicated.Config{Dir: dir}))
	return node, func() {
		node.Close()
		os.RemoveAll(dir)
	}
}

// address returns a loopback address for node i that no other process uses.
func address(i int) string {
	return fmt.Sprintf("127.%d.%d.%d:17400", byte(os.Getpid()>>8), byte(os.Getpid()), i+1)
}

// Send pipelines updates. The caller chooses for which of them to wait, and for which stage.
func ExampleUpdate_Send() {
	ctx := context.Background()
	node, stop := startNode(ctx)
	defer stop()
	stock := orExit(replicated.Open(ctx, node, stocks, "warehouse", replicated.Options{})).Shard(0)

	var last replicated.Future[int]
	for range 1000 {
		last = orExit(adjust.Send(ctx, stock, Change{"bolt", 1}))
	}
	if err := last.Durable(ctx); err != nil { // and with it, all before
		log.Fatal(err)
	}
	fmt.Println(orExit(last.Reply(ctx)), "bolts")

	_, err := adjust.Call(ctx, stock, Change{"bolt", -1001})
	fmt.Println("sold out:", errors.Is(err, errSoldOut))
	// Output:
	// 1000 bolts
	// sold out: true
}

// Each item lives in one of two shards. A cut reads both as they were at one time.
func ExampleQuery_Cut() {
	ctx := context.Background()
	node, stop := startNode(ctx)
	defer stop()
	warehouse := orExit(replicated.Open(ctx, node, stocks, "warehouse", replicated.Options{Shards: 2}))

	var stamps []replicated.Stamp
	for _, item := range []string{"bolt", "nut", "screw", "washer"} {
		sent := orExit(adjust.Send(ctx, warehouse.ShardFor(item), Change{item, 1}))
		stamps = append(stamps, orExit(sent.Delivered(ctx)))
	}
	for _, at := range stamps {
		fmt.Println(orExit(inventory.Cut(ctx, warehouse, at.Time, struct{}{})))
	}
	// Output:
	// [map[bolt:1] map[]]
	// [map[bolt:1] map[nut:1]]
	// [map[bolt:1 screw:1] map[nut:1]]
	// [map[bolt:1 screw:1] map[nut:1 washer:1]]
}

// A past state is named by a time or by a version. The stamp of an update has both.
func ExampleQuery_At() {
	ctx := context.Background()
	node, stop := startNode(ctx)
	defer stop()
	stock := orExit(replicated.Open(ctx, node, stocks, "warehouse", replicated.Options{})).Shard(0)

	delivery := orExit(orExit(adjust.Send(ctx, stock, Change{"bolt", 10})).Delivered(ctx))
	sale := orExit(orExit(adjust.Send(ctx, stock, Change{"bolt", -3})).Delivered(ctx))
	orExit(adjust.Call(ctx, stock, Change{"bolt", -7}))

	fmt.Println("after the delivery:", orExit(inventory.At(ctx, stock, delivery.Time, struct{}{})))
	fmt.Println("after the first sale:", orExit(inventory.AtVersion(ctx, stock, sale.Version, struct{}{})))
	fmt.Println("now:", orExit(inventory.Call(ctx, stock, struct{}{})))
	// Output:
	// after the delivery: map[bolt:10]
	// after the first sale: map[bolt:7]
	// now: map[bolt:0]
}

// A trigger does what an update must not: it acts on the world outside the state.
func ExampleUpdate_Trigger() {
	ctx := context.Background()
	node, stop := startNode(ctx)
	defer stop()

	orders := make(chan string)
	reorder := adjust.Trigger(func(d replicated.Delivery, c Change, left int) {
		if left == 0 && d.Leader { // the trigger runs at every replica, and one of them is the leader
			orders <- c.Item
		}
	})
	options := replicated.Options{Triggers: []replicated.Trigger{reorder}}
	stock := orExit(replicated.Open(ctx, node, stocks, "warehouse", options)).Shard(0)

	for _, c := range []Change{{"bolt", 5}, {"nut", 5}, {"bolt", -4}, {"nut", -5}} {
		orExit(adjust.Call(ctx, stock, c))
	}
	fmt.Println("reorder:", <-orders)
	// Output: reorder: nut
}

// Every replica executes an update, and the caller can collect all of their replies.
func ExampleFuture_Replies() {
	ctx := context.Background()
	dir := orExit(os.MkdirTemp("", "example"))
	defer os.RemoveAll(dir)
	cluster := orExit(replicatedtest.New(ctx, dir, 3))
	defer cluster.Close()
	var stock replicated.Shard[Stock]
	for i := range 3 {
		stock = orExit(replicated.Open(ctx, cluster.Node(i), stocks, "warehouse", replicated.Options{})).Shard(0)
	}

	sent := orExit(adjust.Send(ctx, stock, Change{"bolt", 5}))
	for _, r := range orExit(sent.Replies(ctx)) {
		fmt.Println("node", r.Host.Node(), "has", r.Reply, r.Err)
	}
	// Unordered output:
	// node 1 has 5 <nil>
	// node 2 has 5 <nil>
	// node 3 has 5 <nil>
}

// The first node creates a cluster, and the others join it with tokens. Each would normally be a
// program on a machine of its own.
func ExampleStart_cluster() {
	ctx := context.Background()
	dir := orExit(os.MkdirTemp("", "example"))
	defer os.RemoveAll(dir)

	var nodes []*replicated.Node
	var replicas []replicated.Shard[Stock]
	for i := range 3 {
		config := replicated.Config{Dir: filepath.Join(dir, fmt.Sprint(i)), Listen: address(i), Create: i == 0}
		if i > 0 {
			config.Token = orExit(nodes[0].Token(ctx))
		}
		node := orExit(replicated.Start(ctx, config))
		defer node.Close()
		warehouse := orExit(replicated.Open(ctx, node, stocks, "warehouse", replicated.Options{}))
		nodes, replicas = append(nodes, node), append(replicas, warehouse.Shard(0))
	}

	fmt.Println(orExit(adjust.Call(ctx, replicas[0], Change{"bolt", 5})))
	nodes[0].Close() // the other two are a quorum
	fmt.Println(orExit(adjust.Call(ctx, replicas[1], Change{"bolt", 5})))
	fmt.Println(orExit(inventory.Call(ctx, replicas[2], struct{}{})))
	// Output:
	// 5
	// 10
	// map[bolt:10]
}
