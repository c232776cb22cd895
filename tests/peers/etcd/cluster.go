package main

import (
	"context"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"dfs/tests/bench"
)

const members = 3

// A cluster is a set of etcd servers with their default settings, under which a put returns when a
// majority has synced it and the member that was asked has applied it.
type cluster struct {
	servers []*exec.Cmd
	clients []*clientv3.Client // one connection to each server
}

// measureEtcd returns a function that measures a new cluster, whose callers share either the
// connection to the leader or those to all members.
func measureEtcd(puts bench.Puts, leaderOnly bool) func(context.Context) (bench.PutsResult, error) {
	return func(ctx context.Context) (bench.PutsResult, error) {
		dir, err := os.MkdirTemp(puts.Dir, "dfs-bench-")
		if err != nil {
			return bench.PutsResult{}, err
		}
		defer os.RemoveAll(dir)
		var c cluster
		defer c.stop()
		if err := c.start(dir); err != nil {
			return bench.PutsResult{}, err
		}
		leader, err := c.awaitLeader(ctx)
		if err != nil {
			return bench.PutsResult{}, err
		}
		var pids []int
		for _, server := range c.servers {
			pids = append(pids, server.Process.Pid)
		}
		return puts.Measure(ctx, pids, func(ctx context.Context, caller int, key, value []byte) error {
			member := leader
			if !leaderOnly {
				member = caller % members
			}
			_, err := c.clients[member].Put(ctx, string(key), string(value))
			return err
		})
	}
}

func (c *cluster) start(dir string) error {
	urls, err := freeURLs(2 * members)
	if err != nil {
		return err
	}
	var all []string
	for i := range members {
		all = append(all, fmt.Sprintf("m%d=%s", i, urls[members+i]))
	}
	for i := range members {
		name, forClients, forPeers := fmt.Sprint("m", i), urls[i], urls[members+i]
		server := exec.Command("etcd", "--name", name, "--data-dir", filepath.Join(dir, name),
			"--listen-client-urls", forClients, "--advertise-client-urls", forClients,
			"--listen-peer-urls", forPeers, "--initial-advertise-peer-urls", forPeers,
			"--initial-cluster", strings.Join(all, ","), "--logger", "zap", "--log-level", "error")
		server.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
		if err := server.Start(); err != nil {
			return fmt.Errorf("install Debian's package etcd-server: %w", err)
		}
		c.servers = append(c.servers, server)
		client, err := clientv3.New(clientv3.Config{Endpoints: []string{forClients}, Logger: zap.NewNop()})
		if err != nil {
			return err
		}
		c.clients = append(c.clients, client)
	}
	return nil
}

// awaitLeader waits until every member accepts a put, and returns the index of the leader.
func (c *cluster) awaitLeader(ctx context.Context) (leader int, _ error) {
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	for i, client := range c.clients {
		if _, err := client.Put(ctx, "ready", ""); err != nil {
			return 0, fmt.Errorf("waiting for etcd at %s: %w", client.Endpoints()[0], err)
		}
		status, err := client.Status(ctx, client.Endpoints()[0])
		if err != nil {
			return 0, err
		}
		if status.Leader == status.Header.MemberId {
			leader = i
		}
	}
	return leader, nil
}

func (c *cluster) stop() {
	for _, client := range c.clients {
		client.Close()
	}
	for _, server := range c.servers {
		server.Process.Kill()
		server.Wait()
	}
}

// freeURLs returns the URLs of n different ports on which nothing listens.
func freeURLs(n int) (urls []string, err error) {
	for range n {
		l, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			return nil, err
		}
		defer l.Close()
		urls = append(urls, "http://"+l.Addr().String())
	}
	return urls, nil
}
