<?php

// Lets Laravel store a failed message, although an envelope has no `uuid` field.
// Add this code to register() in your AppServiceProvider.

$this->app->extend('queue.failer', function ($failer, $app) {
    $config = $app['config']['queue.failed'];

    return new class($app['db'], $config['database'], $config['table'])
        extends \Illuminate\Queue\Failed\DatabaseUuidFailedJobProvider
    {
        public function log($connection, $queue, $payload, $exception)
        {
            $uuid = json_decode($payload, true)['uuid'] ?? (string) \Illuminate\Support\Str::uuid();
            $this->getTable()->insert([
                'uuid' => $uuid,
                'connection' => $connection,
                'queue' => $queue,
                'payload' => $payload,
                'exception' => (string) $exception,
                'failed_at' => \Illuminate\Support\Facades\Date::now(),
            ]);

            return $uuid;
        }
    };
});
