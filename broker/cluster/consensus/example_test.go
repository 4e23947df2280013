package consensus_test

import (
	"context"
	"errors"
	"fmt"
	"log"

	"chronik.dev/chronik/broker/cluster/consensus"
	"chronik.dev/chronik/broker/metadata"
	"chronik.dev/chronik/broker/metadata/metapb"
	"chronik.dev/chronik/internal/vfs/vfstest"
)

// A single-member quorum is bootstrapped, commits a command, and still has it after a restart.
func Example() {
	ctx := context.Background()
	o := consensus.Options{
		FS: vfstest.NewMem(1), Dir: "data/raft", DirID: [16]byte{1}, MemberID: 7, Bootstrap: true,
		StateMachine: metadata.New(),
	}
	o.Log.Buffered = true
	node, err := consensus.Start(ctx, o)
	if err != nil {
		log.Fatal(err)
	}
	command, err := metadata.NewProposer([16]byte{1}).Encode(1_700_000_000_000,
		&metapb.AllocateProducerIds{Count: 1000})
	if err != nil {
		log.Fatal(err)
	}
	result, err := node.Propose(ctx, command)
	// err: the command was not committed. result.Err: the state machine rejected it.
	if err != nil || result.Err != nil {
		log.Fatal("propose: ", errors.Join(err, result.Err))
	}
	fmt.Println("producer ids from", result.FirstProducerID)
	if err := node.Stop(); err != nil {
		log.Fatal(err)
	}

	state := metadata.New()
	o.Bootstrap, o.StateMachine = false, state
	if node, err = consensus.Start(ctx, o); err != nil {
		log.Fatal(err)
	}
	fmt.Println("the next are from", state.Image().NextProducerID)
	if err := node.Stop(); err != nil {
		log.Fatal(err)
	}
	// Output:
	// producer ids from 0
	// the next are from 1000
}
