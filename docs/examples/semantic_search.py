"""Find words by their meaning, among the definitions of WordNet. See docs/guides/semantic-search.md."""

import argparse
from collections.abc import Iterator
from pathlib import Path

import numpy as np
import onnxruntime
from huggingface_hub import hf_hub_download
from pyredis_cluster import ClusterClient
from redis.commands.search.field import TagField, TextField, VectorField
from redis.commands.search.index_definition import IndexDefinition
from redis.commands.search.query import Query
from tokenizers import Tokenizer

MODEL = "Xenova/all-MiniLM-L6-v2"
TOPICS = {"12": "feeling", "13": "food", "19": "phenomenon"}
"""Some of WordNet's lexicographer files."""
PADDING = 0


class Embedder:
    """Turns texts into vectors of 384 floats."""

    def __init__(self) -> None:
        options = onnxruntime.SessionOptions()
        options.intra_op_num_threads = 1  # The texts are too short to gain from more.
        self._session = onnxruntime.InferenceSession(hf_hub_download(MODEL, "onnx/model.onnx"), options)
        self._tokenizer = Tokenizer.from_file(hf_hub_download(MODEL, "tokenizer.json")).compile()

    def embed(self, text: str) -> bytes:
        ids = np.array([[token for token in self._tokenizer.encode(text).ids if token != PADDING]], np.int64)
        inputs = {"input_ids": ids, "attention_mask": np.ones_like(ids), "token_type_ids": np.zeros_like(ids)}
        return self._session.run(None, inputs)[0].mean(axis=1).astype("<f4").tobytes()


def read_nouns(path: Path) -> Iterator[dict[str, str]]:
    for line in path.read_text().splitlines():
        if not line.startswith(" "):  # The license is indented.
            number, topic, _, _, word, *_ = line.split()
            if topic in TOPICS:
                definition = line.partition("| ")[2].partition('; "')[0].strip()
                yield {"id": number, "word": word.replace("_", " "), "topic": TOPICS[topic], "definition": definition}


def load(client: ClusterClient, embedder: Embedder, path: Path) -> None:
    nouns = [*read_nouns(path)]
    for noun in nouns:
        vector = embedder.embed(f"{noun['word']}: {noun['definition']}")
        client.hset(f"noun:{noun['id']}", mapping={**noun, "embedding": vector})
    embedding = VectorField("embedding", "HNSW", {"TYPE": "FLOAT32", "DIM": 384, "DISTANCE_METRIC": "COSINE"})
    fields = [TextField("word"), TextField("definition"), TagField("topic"), embedding]
    client.ft("nouns").create_index(fields, definition=IndexDefinition(prefix=["noun:"]))
    print(f"Loaded {len(nouns):,} nouns.")


def search(client: ClusterClient, vector: bytes, condition: str) -> None:
    query = Query(f"({condition})=>[KNN 3 @embedding $vector EF_RUNTIME 50 AS distance]")
    query.sort_by("distance").return_fields("distance", "word", "definition")
    for noun in client.ft("nouns").search(query, {"vector": vector}).docs:
        print(f"{float(noun.distance):.2f}  {noun.word}: {noun.definition}")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("meaning")
    parser.add_argument("--where", default="*", help="a query that the results must match")
    parser.add_argument("--url", default="redis://127.0.0.1:7000")
    parser.add_argument("--nouns", type=Path, default="/usr/share/wordnet/data.noun")
    options, embedder = parser.parse_args(), Embedder()
    with ClusterClient.from_url(options.url, protocol=2) as client:
        if b"nouns" not in client.execute_command("FT._LIST"):
            load(client, embedder, options.nouns)
        search(client, embedder.embed(options.meaning), options.where)


if __name__ == "__main__":
    main()
