package main

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
)

// A transactional workload that keeps running through faults and prints its history; see
// tests/harness/history/transactions.rs. NUMBER is the first record value. The write, copy and read
// roles exit when standard input is closed.
//
//	clients transact franz-go write BOOTSTRAP NAME NUMBER TOPIC PARTITIONS
//	clients transact franz-go copy BOOTSTRAP NAME NUMBER FROM TO GROUP
//	clients transact franz-go read BOOTSTRAP PARTITIONS TOPIC...
//	clients transact franz-go drain BOOTSTRAP GROUPS TOPIC...

const (
	transactRecords = 8
	// Pause inside transactions, so that most faults hit an open one.
	transactPause = 20 * time.Millisecond
	// On average, one in this many transactions is aborted.
	transactAborts = 4
	// A member leaves and rejoins its group after at most this many transactions.
	transactStay = 200
	// The broker aborts the transactions of fenced clients after this timeout.
	transactTimeout = 10 * time.Second
	transactSettle  = 40 * time.Second
)

type positionLine struct {
	P      string `json:"p"`
	Offset int64  `json:"offset"`
}

type sentLine struct {
	P      string        `json:"p"`
	V      uint64        `json:"v"`
	Offset *int64        `json:"offset,omitempty"`
	From   *positionLine `json:"from,omitempty"`
}

type transactionLine struct {
	F            string      `json:"f"`
	W            string      `json:"w"`
	Group        string      `json:"group,omitempty"`
	Began        uint64      `json:"began"`
	EndRequested uint64      `json:"asked"`
	Ended        uint64      `json:"ended"`
	Outcome      string      `json:"outcome"`
	Error        string      `json:"error,omitempty"`
	R            []*sentLine `json:"r"`
}

type pollLine struct {
	F         string      `json:"f"`
	W         string      `json:"w"`
	Committed bool        `json:"committed"`
	P         string      `json:"p"`
	Ended     uint64      `json:"ended"`
	R         [][2]uint64 `json:"r"`
}

type drainLine struct {
	F         string      `json:"f"`
	Committed bool        `json:"committed"`
	P         string      `json:"p"`
	End       int64       `json:"end"`
	R         [][2]uint64 `json:"r"`
}

type groupLine struct {
	F      string `json:"f"`
	Group  string `json:"group"`
	P      string `json:"p"`
	Offset int64  `json:"offset"`
}

var historyMutex sync.Mutex

// printHistory prints one line of the history.
func printHistory(line any) {
	text, err := json.Marshal(line)
	exitOn(err)
	historyMutex.Lock()
	defer historyMutex.Unlock()
	_, err = os.Stdout.Write(append(text, '\n'))
	exitOn(err)
}

func runTransact(arguments []string) {
	role, spec, rest := arguments[0], loadSpec{Bootstrap: arguments[1]}, arguments[2:]
	if role == "drain" {
		transactDrain(spec, strings.Split(rest[0], ","), rest[1:])
		return
	}
	stop, cancel := context.WithCancel(context.Background())
	go func() {
		_, _ = io.Copy(io.Discard, bufio.NewReader(os.Stdin)) // Treat an error like EOF.
		cancel()
	}()
	if role == "read" {
		partitions, err := strconv.Atoi(rest[0])
		exitOn(err)
		for _, topic := range rest[1:] {
			spec.Topics = append(spec.Topics, loadTopic{Name: topic, Partitions: int32(partitions)})
		}
		var readers sync.WaitGroup
		readers.Go(func() { transactRead(stop, spec, "reader-committed", true) })
		readers.Go(func() { transactRead(stop, spec, "reader-of-all", false) })
		readers.Wait()
		return
	}
	number, err := strconv.ParseUint(rest[1], 10, 64)
	exitOn(err)
	writer := &transactWriter{spec: spec, name: rest[0], next: number}
	if role == "write" {
		partitions, err := strconv.Atoi(rest[3])
		exitOn(err)
		for stop.Err() == nil {
			writer.write(stop, rest[2], int32(partitions))
		}
	} else {
		for stop.Err() == nil {
			writer.copy(stop, rest[2], rest[3], rest[4])
		}
	}
}

type transactWriter struct {
	spec loadSpec
	name string
	next uint64
}

func (w *transactWriter) options(more ...kgo.Opt) []kgo.Opt {
	return loadOptions(w.spec, append([]kgo.Opt{
		kgo.TransactionalID(w.name),
		kgo.TransactionTimeout(transactTimeout),
		kgo.UnknownTopicRetries(-1),
		kgo.RecordPartitioner(kgo.ManualPartitioner()),
	}, more...)...)
}

// record creates the next record and adds it to the transaction's history line.
func (w *transactWriter) record(line *transactionLine, topic string, partition int32, from *positionLine) (*kgo.Record, *sentLine) {
	sent := &sentLine{P: partitionName(topic, partition), V: w.next, From: from}
	w.next++
	line.R = append(line.R, sent)
	return &kgo.Record{Topic: topic, Partition: partition, Value: valueOf(sent.V, 200)}, sent
}

// acknowledged returns a callback that stores the record's offset on success and then calls `then`.
func acknowledged(sent *sentLine, then func(*kgo.Record, error)) func(*kgo.Record, error) {
	return func(record *kgo.Record, err error) {
		if err == nil {
			offset := record.Offset
			sent.Offset = &offset
		}
		then(record, err)
	}
}

func (w *transactWriter) begin() *transactionLine {
	return &transactionLine{F: "transaction", W: w.name, Began: now()}
}

// report prints a transaction's outcome, which can be unknown only if a commit was requested.
func (w *transactWriter) report(line *transactionLine, committed, commitRequested bool, err error) {
	line.Ended = now()
	switch {
	case err == nil && committed:
		line.Outcome = "committed"
	case err == nil || !commitRequested:
		line.Outcome = "aborted"
	default:
		line.Outcome = "unknown"
	}
	if err != nil {
		line.Error = err.Error()
		fmt.Fprintln(os.Stderr, w.name, line.Outcome, err)
	}
	printHistory(line)
}

// write runs transactions across all partitions until the client fails.
func (w *transactWriter) write(stop context.Context, topic string, partitions int32) {
	ctx := context.Background()
	client, err := kgo.NewClient(w.options()...)
	exitOn(err)
	defer client.Close()
	for stop.Err() == nil {
		if err := client.BeginTransaction(); err != nil {
			fmt.Fprintln(os.Stderr, w.name, "cannot begin:", err)
			return
		}
		line := w.begin()
		failed := kgo.AbortingFirstErrPromise(client)
		for range 1 + rand.IntN(transactRecords) {
			record, sent := w.record(line, topic, rand.Int32N(partitions), nil)
			client.Produce(ctx, record, acknowledged(sent, failed.Promise()))
			if rand.IntN(3) == 0 {
				time.Sleep(rand.N(transactPause))
			}
		}
		err := client.Flush(ctx)
		commit := err == nil && failed.Err() == nil && rand.IntN(transactAborts) != 0
		line.EndRequested = now()
		committed, err := transactEnd(ctx, client, commit)
		w.report(line, committed, commit, err)
		if err != nil {
			return
		}
	}
}

// transactEnd ends a transaction with the retries that franz-go documents, and returns whether it
// was committed.
func transactEnd(ctx context.Context, client *kgo.Client, commit bool) (bool, error) {
	for {
		err := client.EndTransaction(ctx, kgo.TransactionEndTry(commit))
		switch {
		case err == nil:
			return commit, nil
		case commit && (errors.Is(err, kerr.OperationNotAttempted) || errors.Is(err, kerr.TransactionAbortable)):
			commit = false
		case errors.Is(err, kerr.UnknownServerError):
			time.Sleep(backoff)
		default:
			return false, err
		}
	}
}

// copy replicationFactor a topic as a group member until the client fails or it is time to rejoin.
func (w *transactWriter) copy(stop context.Context, from, to, group string) {
	ctx := context.Background()
	session, err := kgo.NewGroupTransactSession(w.options(
		kgo.ConsumerGroup(group),
		kgo.ConsumeTopics(from),
		kgo.SessionTimeout(6*time.Second),
		kgo.HeartbeatInterval(500*time.Millisecond),
		kgo.FetchMaxWait(100*time.Millisecond),
		kgo.FetchIsolationLevel(kgo.ReadCommitted()),
		kgo.RequireStableFetchOffsets(),
		kgo.ConsumeResetOffset(kgo.NewOffset().AtStart()),
	)...)
	exitOn(err)
	defer session.Close()
	for left := 1 + rand.IntN(transactStay); left > 0 && stop.Err() == nil; {
		fetches := session.PollRecords(stop, 50)
		if fetches.NumRecords() == 0 {
			continue
		}
		if err := session.Begin(); err != nil {
			fmt.Fprintln(os.Stderr, w.name, "cannot begin:", err)
			return
		}
		left--
		line := w.begin()
		line.Group = group
		failed := kgo.AbortingFirstErrPromise(session.Client())
		fetches.EachRecord(func(r *kgo.Record) {
			record, sent := w.record(line, to, r.Partition, &positionLine{partitionName(from, r.Partition), r.Offset})
			session.Produce(ctx, record, acknowledged(sent, failed.Promise()))
		})
		time.Sleep(rand.N(transactPause))
		err := session.Client().Flush(ctx)
		commit := err == nil && failed.Err() == nil && rand.IntN(transactAborts) != 0
		line.EndRequested = now()
		committed, err := session.End(ctx, kgo.TransactionEndTry(commit))
		w.report(line, committed, commit, err)
		if err != nil {
			return
		}
	}
}

func isolation(committed bool) kgo.Opt {
	if committed {
		return kgo.FetchIsolationLevel(kgo.ReadCommitted())
	}
	return kgo.FetchIsolationLevel(kgo.ReadUncommitted())
}

func transactRead(stop context.Context, spec loadSpec, name string, committed bool) {
	client, err := kgo.NewClient(loadOptions(spec,
		kgo.ConsumePartitions(loadStarts(spec)), kgo.FetchMaxWait(100*time.Millisecond), isolation(committed))...)
	exitOn(err)
	defer client.Close()
	for stop.Err() == nil {
		fetches := client.PollFetches(stop)
		ended := now()
		fetches.EachPartition(func(part kgo.FetchTopicPartition) {
			if len(part.Records) > 0 {
				printHistory(pollLine{"poll", name, committed, partitionName(part.Topic, part.Partition), ended, numbers(part.Records)})
			}
		})
	}
}

// transactDrain rereads the topics at both isolation levels and prints the committed group offsets.
func transactDrain(spec loadSpec, groups, topics []string) {
	client, err := kgo.NewClient(loadOptions(spec)...)
	exitOn(err)
	defer client.Close()
	all, committed := transactEnds(client, topics)
	transactDrainTo(spec, all, false)
	transactDrainTo(spec, committed, true)
	for _, group := range groups {
		offsets, err := kadm.NewClient(client).FetchOffsets(context.Background(), group)
		exitOn(err)
		exitOn(offsets.Error())
		offsets.Each(func(at kadm.OffsetResponse) {
			if at.At >= 0 {
				printHistory(groupLine{"group", group, partitionName(at.Topic, at.Partition), at.At})
			}
		})
	}
}

// transactEnds returns the high watermarks and last stable offsets, waiting up to transactSettle
// for open transactions to end.
func transactEnds(client *kgo.Client, topics []string) (all, committed kadm.ListedOffsets) {
	wait, cancel := context.WithTimeout(context.Background(), transactSettle)
	defer cancel()
	for {
		var err error
		all = loadEnds(client, topics)
		committed, err = kadm.NewClient(client).ListCommittedOffsets(context.Background(), topics...)
		exitOn(err)
		exitOn(committed.Error())
		open := false
		all.Each(func(end kadm.ListedOffset) {
			stable, _ := committed.Lookup(end.Topic, end.Partition)
			open = open || stable.Offset < end.Offset
		})
		if !open || wait.Err() != nil {
			return all, committed
		}
		time.Sleep(backoff)
	}
}

func transactDrainTo(spec loadSpec, ends kadm.ListedOffsets, committed bool) {
	starts := map[string]map[int32]kgo.Offset{}
	missing := map[string]int64{}
	read := map[string][][2]uint64{}
	ends.Each(func(end kadm.ListedOffset) {
		if starts[end.Topic] == nil {
			starts[end.Topic] = map[int32]kgo.Offset{}
		}
		starts[end.Topic][end.Partition] = kgo.NewOffset().At(0)
		name := partitionName(end.Topic, end.Partition)
		read[name] = [][2]uint64{}
		if end.Offset > 0 {
			missing[name] = end.Offset
		}
	})
	// Keep control records, because the last offset of a partition may be a transaction marker.
	client, err := kgo.NewClient(loadOptions(spec, kgo.ConsumePartitions(starts), kgo.FetchMaxWait(50*time.Millisecond),
		kgo.KeepControlRecords(), isolation(committed))...)
	exitOn(err)
	defer client.Close()
	for len(missing) > 0 {
		wait, cancel := context.WithTimeout(context.Background(), drainLimit)
		fetches := client.PollFetches(wait)
		cancel()
		if fetches.NumRecords() == 0 {
			exitOn(fmt.Errorf("the drain makes no progress: %v %v", missing, fetches.Errors()))
		}
		fetches.EachPartition(func(part kgo.FetchTopicPartition) {
			name := partitionName(part.Topic, part.Partition)
			if n := len(part.Records); n > 0 && part.Records[n-1].Offset+1 >= missing[name] {
				delete(missing, name)
			}
			records := slices.DeleteFunc(part.Records, func(r *kgo.Record) bool { return r.Attrs.IsControl() })
			read[name] = append(read[name], numbers(records)...)
		})
	}
	ends.Each(func(end kadm.ListedOffset) {
		name := partitionName(end.Topic, end.Partition)
		printHistory(drainLine{"drain", committed, name, end.Offset, read[name]})
	})
}
