package replicated_test

import (
	"context"
	"fmt"
	"log"
	"os"

	"dfs/replicated"
)

type Counter struct{ N int }

var counters = replicated.NewType[Counter]("counter")

var add = replicated.NewUpdate(counters, "add", func(c *Counter, _ replicated.Stamp, n int) (int, error) {
	c.N += n
	return c.N, nil
})

// A counter on one node, which keeps its value when the node is restarted.
func Example() {
	ctx := context.Background()
	dir, _ := os.MkdirTemp("", "counter")
	defer os.RemoveAll(dir)
	for range 2 {
		node, err := replicated.Start(ctx, replicated.Config{Dir: dir})
		if err != nil {
			log.Fatal(err)
		}
		hits, err := replicated.Open(ctx, node, counters, "hits", replicated.Options{})
		if err != nil {
			log.Fatal(err)
		}
		fmt.Println(add.Call(ctx, hits.Shard(0), 21))
		node.Close()
	}
	// Output:
	// 21 <nil>
	// 42 <nil>
}
