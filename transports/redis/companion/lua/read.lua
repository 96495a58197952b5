-- Runs a read command on one key. A script's reply is a plain list with every client and protocol.
-- KEYS    1 the key
-- ARGV    the command's name, then the arguments that follow the key

return redis.call(ARGV[1], KEYS[1], unpack(ARGV, 2))
