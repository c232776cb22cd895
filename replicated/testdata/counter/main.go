// Counter prints how often it has run in the current directory.
package main

import (
	"context"
	"fmt"
	"log"

	"dfs/replicated"
)

type Counter struct{ N int }

var (
	counters = replicated.NewType[Counter]("counter")
	add      = replicated.NewUpdate(counters, "add", func(c *Counter, _ replicated.Stamp, n int) (int, error) {
		c.N += n
		return c.N, nil
	})
)

func main() {
	ctx := context.Background()
	node, err := replicated.Start(ctx, replicated.Config{Dir: "data"})
	if err != nil {
		log.Fatal(err)
	}
	defer node.Close()
	runs, err := replicated.Open(ctx, node, counters, "runs", replicated.Options{})
	if err != nil {
		log.Fatal(err)
	}
	n, err := add.Call(ctx, runs.Shard(0), 1)
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println(n)
}
