// Command serf-codec decodes and encodes messages with the codec of HashiCorp Serf.
//
// Each message on stdin and stdout follows its length, which is a big-endian number of four bytes.
// The program answers each message with its own encoding. With -generate it sends random messages
// instead, and requires an equal message as the answer to each.
package main

import (
	"bufio"
	"encoding/binary"
	"errors"
	"flag"
	"fmt"
	"io"
	"log"
	"math/rand/v2"
	"os"
	"reflect"
)

type peer struct {
	input  *bufio.Reader
	output *bufio.Writer
}

func main() {
	count := flag.Int("generate", 0, "send this `number` of random messages")
	seed := flag.Uint64("seed", 1, "the seed for random messages")
	flag.Parse()
	p := peer{bufio.NewReader(os.Stdin), bufio.NewWriter(os.Stdout)}
	var err error
	if *count > 0 {
		err = p.generate(*count, rand.New(rand.NewPCG(*seed, 0)))
	} else {
		err = p.answer()
	}
	if err != nil {
		log.Fatal(err)
	}
}

// answer returns at the end of the input.
func (p peer) answer() error {
	for {
		m, err := p.receive()
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err != nil {
			return err
		}
		if err := p.send(m); err != nil {
			return err
		}
	}
}

func (p peer) generate(count int, rng *rand.Rand) error {
	for i := range count {
		sent := randomMessage(rng)
		if err := p.send(sent); err != nil {
			return err
		}
		received, err := p.receive()
		if err != nil {
			return fmt.Errorf("answer to message %d: %w", i, err)
		}
		same := sent.kind == received.kind &&
			equal(reflect.ValueOf(sent.relay), reflect.ValueOf(received.relay)) &&
			equal(reflect.ValueOf(sent.body), reflect.ValueOf(received.body))
		if !same {
			return fmt.Errorf("message %d of kind %d differs: sent %+v, received %+v", i, sent.kind, sent.body, received.body)
		}
	}
	return nil
}

func (p peer) send(m message) error {
	frame, err := m.encode()
	if err != nil {
		return err
	}
	if err := binary.Write(p.output, binary.BigEndian, uint32(len(frame))); err != nil {
		return err
	}
	if _, err := p.output.Write(frame); err != nil {
		return err
	}
	return p.output.Flush()
}

// receive returns io.EOF if the input ends before a message.
func (p peer) receive() (message, error) {
	var length uint32
	if err := binary.Read(p.input, binary.BigEndian, &length); err != nil {
		return message{}, err
	}
	frame := make([]byte, length)
	if _, err := io.ReadFull(p.input, frame); err != nil {
		return message{}, fmt.Errorf("truncated message: %v", err)
	}
	m, err := decode(frame)
	if err != nil {
		return m, fmt.Errorf("message %x: %v", frame, err)
	}
	return m, nil
}
