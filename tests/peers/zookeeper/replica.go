package main

import (
	"context"
	"encoding/gob"
	"errors"
	"io"
	"os"
	"path/filepath"
	"runtime/pprof"
	"time"

	"dfs/examples/calvin/ledger"
	"dfs/replicated"
)

// A request is a step for a replica. One field is set.
type request struct {
	Start  *startRequest
	Open   *openRequest
	Run    *ledger.Workload
	Finish bool   // report the records and the digest, and close the ledger
	Delete string // the name of a ledger on dfs
}

type startRequest struct {
	Index     int    // of the replica, from 0
	ZooKeeper string // the address of its server

	Dir, Listen, Token string // of its dfs node
}

type openRequest struct {
	System system
	Name   string
}

type response struct {
	Token   string          // Start: for the next node
	Elapsed time.Duration   // Run
	Records []ledger.Record // Finish
	Digest  ledger.Digest   // Finish
}

// A replica is the state of a child process.
type replica struct {
	config    startRequest
	node      *replicated.Node
	sequencer interface {
		ledger.Sequencer
		Close()
	}
	records []ledger.Record
}

// serve answers requests until the standard input ends.
func serve(ctx context.Context) error {
	r := new(replica)
	defer r.stop()
	requests, responses := gob.NewDecoder(os.Stdin), gob.NewEncoder(os.Stdout)
	for {
		var q request
		if err := requests.Decode(&q); errors.Is(err, io.EOF) {
			return nil
		} else if err != nil {
			return err
		}
		answer, err := r.handle(ctx, q)
		if err != nil {
			return err
		}
		if err := responses.Encode(answer); err != nil {
			return err
		}
	}
}

func (r *replica) handle(ctx context.Context, q request) (answer response, err error) {
	switch {
	case q.Start != nil:
		answer.Token, err = r.start(ctx, *q.Start)
	case q.Open != nil && q.Open.System == dfs:
		r.sequencer, err = ledger.Open(ctx, r.node, q.Open.Name)
	case q.Open != nil:
		r.sequencer, err = newSequencer(ctx, r.config.ZooKeeper, "/"+q.Open.Name, byte(r.config.Index),
			q.Open.System == merged)
	case q.Run != nil:
		began := time.Now()
		r.records, err = q.Run.Run(ctx, r.sequencer)
		answer.Elapsed = time.Since(began)
	case q.Finish:
		answer.Records, r.records = r.records, nil
		answer.Digest, err = r.sequencer.Digest(ctx)
		r.sequencer.Close()
	case q.Delete != "":
		err = replicated.Delete(ctx, r.node, q.Delete)
	}
	return answer, err
}

// start starts the dfs node, and returns a token with which the next one can join.
func (r *replica) start(ctx context.Context, c startRequest) (token string, err error) {
	if *profile != "" && c.Index == 0 {
		f, err := os.Create(*profile)
		if err != nil {
			return "", err
		}
		if err := pprof.StartCPUProfile(f); err != nil {
			return "", err
		}
	}
	r.config = c
	_, missing := os.Stat(filepath.Join(c.Dir, "identity"))
	config := replicated.Config{Dir: c.Dir, Listen: c.Listen, Token: c.Token, Create: c.Token == "" && missing != nil}
	if r.node, err = replicated.Start(ctx, config); err != nil {
		return "", err
	}
	return r.node.Token(ctx)
}

func (r *replica) stop() {
	pprof.StopCPUProfile()
	if r.node != nil {
		r.node.Close()
	}
}
