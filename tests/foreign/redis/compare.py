#!/usr/bin/env python3
"""Sends the same random commands and scripts to a playground and to `redis-server`, and compares the replies.

Usage: compare.py [SEED [ROUNDS]]"""

import pathlib
import random
import re
import socket
import subprocess
import sys
import tempfile
import time

from run import playground

WORDS = {
    "key": ["a", "b", "{t}c", "{t}d"],
    "field": ["f", "g"],
    "value": ["1", "-7", "10", "text", "", "2.5", "x y/z"],
    "number": ["0", "1", "3", "-2"],
    "place": ["0", "1", "5"],
    "bit": ["0", "1"],
    # Fixed times, so that the two clocks don't matter.
    "time": ["1", "4000000000", "4100000000"],
    "if": ["NX", "XX"],
    "than": ["GT", "LT"],
    "db": ["0", "1", "15"],
}
COMMANDS = re.split(r",\s+", """GET key, SET key value, SET key value if, SET key value GET, SET key value EXAT time,
    SET key value KEEPTTL, SETNX key value, GETSET key value, GETDEL key, GETEX key PERSIST, MGET key key,
    MSET key value key value, MSETNX key value key value, APPEND key value, STRLEN key, GETRANGE key place place,
    INCR key, DECRBY key number, GETBIT key place, BITCOUNT key, DEL key key, EXISTS key key, TYPE key, RENAME key key,
    RENAMENX key key, COPY key copy DB db, EXPIREAT key time, EXPIREAT key time if, EXPIREAT key time than,
    EXPIREAT key time XX than, PERSIST key, EXPIRETIME key, HSET key field value, HSETNX key field value, HGET key field,
    HMGET key field field, HDEL key field, HLEN key, HINCRBY key field number, SELECT db, ECHO value, PING""")
EXPRESSIONS = [
    "nil", "true", "false", "3.99", "-3.99", "2^53", "'text'", "{1, nil, 2}", "{1, {false, {'x'}}, name = 2}", "KEYS", "ARGV",
    "#KEYS", "{ok = 'FINE'}", "{err = 'MINE went wrong'}", "redis.status_reply('a b')", "redis.error_reply('MINE b')",
    "redis.error_reply('word')", "redis.sha1hex(ARGV[1])", "tonumber(ARGV[1])", "type(last)", "last",
    "cjson.encode(not (type(last) == 'table' and last.err) and last)",
    "redis.call('echo', 0.1)", "redis.call('echo', 1e15)", "redis.call('echo', 1e20)", "redis.pcall('echo', {})",
    "redis.pcall('get')", "redis.pcall('multi')", "#redis.pcall('hgetall', 'a')", "{pcall(error, 'x')}", "error('stop')",
    "error({err = 'MINE stop'})", "missing", "{pcall(redis.call, 'incr', 'a')}", "(pcall(cjson.decode, '{'))",
    "cjson.encode({1, 0.1, 1e15, '/\\0\\n\\127é', {}, {a = cjson.null}, {[3] = true}, {[-1] = 2}})",
    "cjson.encode({[20] = 1})", "cjson.decode('[1.5, null, \"\\\\u00e9\", [true], 1e3]')",
    "cjson.decode('{\"a\": {\"b\": 2}}').a.b", "string.format('%5.2f %q', 1 / 3, ARGV[1])", "{unpack({1, 2, 3}, 2)}",
    "(function(t) table.insert(t, 1, 5) table.sort(t) return t end)({9, 2})", "{xpcall(error, type)}",
]
# Each of these runs between two writes. It must give Redis's reply, or have no effect.
CONVERSIONS = r"""
redis.call('echo', 19.99); redis.call('incrby', 'n', 1e17); redis.call('echo', 2^62); redis.call('echo', 2^63)
redis.call('echo', -1e-7); redis.call('echo', 1e21); redis.call('echo', 1/0); redis.call('echo', -(0)); redis.call('echo', 1/3)
redis.call('echo', 123456.1234567); redis.call('echo', 5e-324); redis.call('echo', 0/0); redis.call('echo', -(0/0))
2^63; -2^70; 0/0; 1/0; tostring(19.99); tostring(2^53); {ok = 'a\0b'}; {ok = 1}; {err = 1}; {ok = '\255'}; {double = 1.5}
{map = {a = 1}}; {set = {a = true}}; {big_number = '1'}; redis.call; cjson.null; setmetatable({}, {__index = {1}})
cjson.decode(cjson.encode({k = 'caf\233'})).k; cjson.decode('"a\nb"'); cjson.decode('"\\ud83d\\ude00\\/"')
cjson.decode('"\\ud83d"'); cjson.decode('"\\u+123"'); cjson.decode('"\\x"'); cjson.decode('[1,]'); cjson.decode('[,1]')
cjson.decode('{"a":1,}'); cjson.decode('1 2'); cjson.decode(''); cjson.decode('[1]\0x'); cjson.decode('1\0'); cjson.decode(5)
cjson.decode('[0x1F,01,+2,1.,1e2]'); tostring(cjson.decode('-Infinity')); tostring(cjson.decode('1e999')); cjson.decode('.5')
cjson.decode('nul'); cjson.decode('12abc'); cjson.encode(); cjson.encode(nil); cjson.encode(1, 2); cjson.encode({[1/0] = 1})
cjson.encode(cjson.decode('{"z":1,"y":{"b":2,"a":3},"x":4,"w":5,"name":6,"id":7,"price":19.99}')); cjson.encode({[1.5] = 1})
#cjson.decode(('['):rep(150) .. (']'):rep(150)); #cjson.decode('[1,null,3]'); cjson.encode(redis.call)
(function() math.randomseed(7) return {math.random(1e9), math.random(-5, 5), tostring(math.random())} end)()
(function() math.randomseed('-3.9') return math.random(2.9, 1e6) end)(); math.random(0); math.random(1, 2, 3); math.randomseed()
redis.error_reply(1); redis.error_reply(' a'); redis.error_reply('-A b\r\n').err; redis.status_reply(); redis.sha1hex()
redis.sha1hex(1.5); redis.sha1hex({}); redis.log('x'); redis.log(9, 'x'); redis.log(redis.LOG_WARNING, 'x'); redis.setresp(2)
redis.setresp(3); redis.setresp(4); redis.set_repl(redis.REPL_NONE); redis.set_repl(4); redis.acl_check_cmd('get', 'a')
redis.breakpoint(); redis.debug(1); redis.replicate_commands(); redis.REDIS_VERSION_NUM - redis.REDIS_VERSION_NUM % 256
{pcall(error, {err = 5})}; {xpcall(function() redis.call('incr', 'mark') end, type)}; select(-1, 1, 2); table.setn({}, 1)
{('a%b'):gsub('%%', '%')}; {('ab'):gsub('x', true)}; {('a\0b'):find('\0b')}; {('a\0b'):find('a.\0c')}; ('x'):find('a[')
('a1'):gfind('%d')(); math.mod(7, 4); #{unpack({}, 1, 7990)}; unpack({}, 2^30, 2^30); (next(redis)) ~= nil; rawget(_G, 'KEYS')
type(getmetatable('')); type(getmetatable(_G)); table.insert({}, -1, 1); redis.call('set', '', 1); redis.call('info') ~= nil
redis.call('set', ('k'):rep(2000), 1); redis.call('setrange', 's', 2^21, 'x'); redis.call('setbit', 's', 2^24, 1)
redis.call('incrbyfloat', 'f', '1e300') ~= nil; redis.call('flushdb'); redis.call('wait', 0, 0); redis.call('bitcount', 'n', 0, 1, 'bit')
redis.call('hscan', 'h', 0, 'novalues'); redis.call('scan', 0, 'type', 'list'); redis.call('expire', 'mark', 1e10, 'lt')
""".strip().replace("\n", "; ").split("; ")
FIRST_LINES = ["#!lua", "#!lua flags=", "#!lua flags=allow-oom,no-cluster", "#!lua flags=typo", "#!lua name=x", "#!luajit", "#!js"]
ALL_NAMES = """local names = {}
for name, value in pairs(_G) do
    names[#names + 1] = name
    for field in pairs(type(value) == 'table' and name ~= '_G' and value or {}) do names[#names + 1] = name .. '.' .. field end
end
return names"""
# Refusing is allowed, but must not spread.
WITHOUT_EFFECT_MAX = 80
PATTERN_PARTS = ["a", "b", ".", "%d", "%A", "%s", "%p", "[ab]", "[^a]", "[a-c1]", "[%d-]", "[]a]", "%(", "%."]


class Generator(random.Random):
    def command(self):
        return [self.choice(WORDS.get(word, [word])) for word in self.choice(COMMANDS).split()]

    def pattern(self):
        def item():
            single = self.choice(PATTERN_PARTS) + self.choice(["", "", "*", "+", "-", "?"])
            return self.choice([single] * 6 + [f"({single})"] * 3 + ["()", "%b()", "%f[%w]"])

        start = self.choice(["", "", "", "^", "(.)%1"])
        return start + "".join(item() for _ in range(self.randrange(4))) + self.choice(["", "", "", "$"])

    def search(self):
        text = "".join(self.choices("aaabb1 ().-]", k=self.randrange(9)))
        both, start = f"'{text}', '{self.pattern()}'", self.randrange(-4, 11)
        replacement = self.choice(["'<%0%%>'", "'%1%1'", "{a = 7}", "string.upper", "'', 2"])
        return self.choice([
            f"{{string.find({both}, {start})}}",
            f"{{string.find('{text}', '{text[2:4]}', {start}, true)}}",
            f"{{string.match({both})}}",
            f"{{string.gsub({both}, {replacement})}}",
            f"(function(t) for a, b in string.gmatch({both}) do t[#t + 1] = {{a, b}} end return t end)({{}})",
        ])

    def script(self):
        lines = ["local out, last = {}"]
        for _ in range(self.randrange(1, 9)):
            call = f"redis.{self.choice(['call', 'pcall', 'pcall'])}({', '.join(map(repr, self.command()))})"
            line = self.choice([
                f"last = {call} out[#out + 1] = last",
                f"if last then last = {call} end",
                f"out[#out + 1] = {self.choice(EXPRESSIONS)}",
                f"out[#out + 1] = {self.search()}",
            ])
            lines.append(line)
        lines.append(f"return {self.choice(['out'] * 5 + [self.choice(EXPRESSIONS)])}")
        keys = self.sample(WORDS["key"], self.randrange(5))
        return [self.choice(["EVAL"] * 9 + ["EVAL_RO"]), "\n".join(lines), str(len(keys)), *keys, self.choice(WORDS["value"])]

    def pipeline(self):
        requests = [self.choice([self.command, self.script])() for _ in range(self.randrange(1, 6))]
        return self.choice([requests] * 3 + [[["MULTI"], *requests, ["EXEC"]], [["HELLO", self.choice("23")], *requests]])


def read_reply(stream):
    line = stream.readline().rstrip(b"\r\n")
    kind, rest = line[:1], line[1:]
    if kind == b"$" and rest != b"-1":
        return kind + stream.read(int(rest) + 2)[:-2]
    if kind in (b"*", b"%") and rest != b"-1":
        return [read_reply(stream) for _ in range(int(rest) * (2 if kind == b"%" else 1))]
    # Of an error, programs only understand the first word.
    return line.split()[0] if kind == b"-" else line


def ask(stream, requests):
    for words in requests:
        stream.write(b"*%d\r\n" % len(words) + b"".join(b"$%d\r\n%s\r\n" % (len(w), w) for w in map(str.encode, words)))
    stream.flush()
    return [read_reply(stream) for _ in requests]


def compare_names_and_conversions(ours, theirs):
    names = [name[1:].decode() for name in ask(theirs, [["EVAL", ALL_NAMES, "0"]])[0]]
    assert "os.clock" in names, "this comparison needs Redis 7.4 or later; see README.md"
    uses = [f"({{number = {name}, string = {name}}})[type({name})] or type({name})" for name in names if "REDIS_VERSION" not in name]
    between = "{}redis.call('set', 'mark', 'first') local result = {} redis.call('set', 'mark', 'second') return result".format
    scripts = [between("", use) for use in uses + CONVERSIONS] + [between(f"{line}\n", 1) for line in FIRST_LINES]
    differences, without_effect = [], []
    for script in scripts:
        requests = [["DEL", "mark", "n", "s", "f"], ["EVAL", script, "0"], ["GET", "mark"]]
        our, their = ask(ours, requests)[1:], ask(theirs, requests)[1:]
        if our != their and our == [b"-ERR", b"$-1"]:
            without_effect.append(script)
        elif our != their:
            differences.append(f"{script}\nhere:  {our}\nRedis: {their}")
    if differences or len(without_effect) > WITHOUT_EFFECT_MAX:
        sys.exit("\n\n".join(differences or without_effect))
    for stream in ours, theirs:
        ask(stream, [["DEL", "mark", "n", "s", "f"]])
    print(f"{len(scripts)} names and conversions: {len(without_effect)} have no effect, and the others Redis's result")


def compare(ours, theirs, seed, rounds):
    generator, count = Generator(seed), 0
    for number in range(rounds):
        requests = generator.pipeline()
        for request, our, their in zip(requests, ask(ours, requests), ask(theirs, requests), strict=True):
            if our != their and request[0] != "HELLO":
                sent = "\n\n".join(map(" ".join, requests))
                sys.exit(f"{sent}\n\nseed {seed}, round {number}: {request[0]} differs\nhere:  {our}\nRedis: {their}")
        count += len(requests)
    print(f"seed {seed}: {count} requests got the same replies")


def main(seed=1, rounds=1000):
    with tempfile.TemporaryDirectory() as directory, playground(pathlib.Path(directory, "cluster")) as address:
        command = ["redis-server", "--port", "0", "--unixsocket", "socket", "--save", ""]
        with subprocess.Popen(command, cwd=directory, stdout=subprocess.DEVNULL) as server:
            try:
                ours, theirs = socket.create_connection(address.rsplit(":", 1), 60), socket.socket(socket.AF_UNIX)
                while theirs.connect_ex(f"{directory}/socket") != 0 and server.poll() is None:
                    time.sleep(0.05)
                streams = ours.makefile("rwb"), theirs.makefile("rwb")
                compare_names_and_conversions(*streams)
                compare(*streams, seed, rounds)
            finally:
                server.terminate()


if __name__ == "__main__":
    main(*map(int, sys.argv[1:]))
