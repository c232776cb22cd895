// Package ledger is a replicated table of account balances with multi-key transactions, in the
// manner of Calvin (Thomson et al., "Calvin: Fast Distributed Transactions for Partitioned Database
// Systems", SIGMOD 2012).
//
// A transaction declares the accounts that it reads and writes. A [Sequencer] puts batches of
// transactions into one durable order and hands them to every replica. There a scheduler grants
// locks in that order, and workers run the transactions that hold all of their locks in parallel.
// The outcome is that of a serial run, so the replicas agree without a commit protocol.
//
// Unlike in the paper, each replica holds all accounts, and finishes one batch before it begins the
// next.
//
// # Invariants
//
//	LG1  Transactions that conflict run one after the other, in the order of their batch.
//	LG2  Transactions that do not conflict may run at the same time.
//	LG3  Every replica has the outcomes and the balances of a serial run of the sequence.
//	LG4  An invalid batch changes nothing.
package ledger
