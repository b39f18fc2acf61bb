package main

import (
	"encoding/json"
	"fmt"
	"io"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/memberlist"
)

// messageCounter is a delegate that counts user messages.
type messageCounter struct{ received atomic.Int64 }

func (c *messageCounter) NodeMeta(int) []byte             { return nil }
func (c *messageCounter) NotifyMsg([]byte)                { c.received.Add(1) }
func (c *messageCounter) GetBroadcasts(int, int) [][]byte { return nil }
func (c *messageCounter) LocalState(bool) []byte          { return nil }
func (c *messageCounter) MergeRemoteState([]byte, bool)   {}

func positiveNumbers(args []string) ([]int, error) {
	var numbers []int
	for _, arg := range args {
		number, err := strconv.Atoi(arg)
		if err != nil || number < 1 {
			return nil, fmt.Errorf("%q is not a positive number", arg)
		}
		numbers = append(numbers, number)
	}
	return numbers, nil
}

// startPair starts a sender and a receiver. A nil key disables encryption.
func startPair(delegate memberlist.Delegate, key []byte) (*memberlist.Memberlist, *memberlist.Node, error) {
	var nodes [2]*memberlist.Memberlist
	for i, name := range []string{"a", "b"} {
		config := memberlist.DefaultLANConfig()
		config.Name, config.BindAddr, config.BindPort = name, "127.0.0.1", 0
		config.Delegate, config.LogOutput = delegate, io.Discard
		config.SecretKey = key
		// LZW costs time, and cannot shrink random payloads.
		config.EnableCompression = false
		node, err := memberlist.Create(config)
		if err != nil {
			return nil, nil, err
		}
		nodes[i] = node
	}
	return nodes[0], nodes[1].LocalNode(), nil
}

// runReliable measures SendReliable between two nodes without encryption. The arguments are the
// numbers of messages, of senders, and of bytes in a message.
func runReliable(args []string, out io.Writer) error {
	numbers, err := positiveNumbers(args)
	if err != nil {
		return err
	}
	messages, senders, length := numbers[0], numbers[1], numbers[2]
	corpus := newCorpus(length)
	counter := &messageCounter{}
	sender, receiver, err := startPair(counter, nil)
	if err != nil {
		return err
	}

	began := time.Now()
	var sent atomic.Int64
	var running sync.WaitGroup
	for range senders {
		running.Add(1)
		go func() {
			defer running.Done()
			for range messages / senders {
				if sender.SendReliable(receiver, corpus.payload(length)) == nil {
					sent.Add(1)
				}
			}
		}()
	}
	running.Wait()
	// SendReliable has no receipt, so a message may still be on its way, or lost.
	ended := time.Now()
	for counter.received.Load() < sent.Load() && time.Since(ended) < 5*time.Second {
		time.Sleep(100 * time.Microsecond)
	}
	received := counter.received.Load()
	return json.NewEncoder(out).Encode(map[string]any{
		"per_second": float64(received) / time.Since(began).Seconds(),
		"failed":     int64(messages) - received,
		"port":       receiver.Port,
	})
}
