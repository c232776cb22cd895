package replicated_test

import (
	"context"
	"fmt"
	"os"
	"path/filepath"

	"dfs/replicated"
)

// A program on a machine without a node calls an object, and is notified of its updates.
func ExampleDial() {
	ctx, dir := context.Background(), ok(os.MkdirTemp("", "example"))
	defer os.RemoveAll(dir)

	// On a machine with a node:
	node := ok(replicated.Start(ctx, replicated.Config{
		Dir: filepath.Join(dir, "node"), Listen: "127.0.0.1:0", Create: true,
	}))
	defer node.Close()
	ok(replicated.Open(ctx, node, totals, "sales", replicated.Options{}))
	token := ok(node.ClientToken(ctx, replicated.Grant{Objects: []string{"sales"}}))

	// On any other:
	client := ok(replicated.Dial(ctx, replicated.ClientConfig{Dir: filepath.Join(dir, "client"), Token: token}))
	defer client.Close()
	sales := ok(replicated.Open(ctx, client, totals, "sales", replicated.Options{Client: true})).Shard(0)
	watcher := ok(sales.Watch(ctx, raise.Trigger(func(_ replicated.Delivery, n, total int) {
		fmt.Println("raised by", n, "to", total)
	})))
	for _, n := range []int{2, 3} {
		ok(raise.Call(ctx, sales, n))
		check(watcher.Next(ctx))
	}
	// Output:
	// raised by 2 to 2
	// raised by 3 to 5
}
